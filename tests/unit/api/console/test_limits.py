"""The console's codes and sessions expire, and its results are bounded."""

from api.console.sessions import CODE_S, KEPT_MAX, SESSION_S, ConsoleSessions
from api.console.sql_output import CHARACTERS_MAX, RESULTS_MAX, VALUE_CHARACTERS_MAX, SqlOutput


def test_codes_and_sessions_expire():
    sessions = ConsoleSessions()
    assert sessions.begin(sessions.new_code(0), CODE_S) is None
    session = sessions.begin(sessions.new_code(0), 1)
    assert sessions.admits(session, SESSION_S) and not sessions.admits(session, SESSION_S + 1)


def test_the_oldest_code_is_evicted():
    sessions = ConsoleSessions()
    codes = [sessions.new_code(0) for _ in range(KEPT_MAX + 1)]
    assert sessions.begin(codes[0], 1) is None and sessions.begin(codes[1], 1)


def test_all_results_together_have_a_bound():
    output = SqlOutput()
    for _ in range(RESULTS_MAX + 1):
        result = output.begin(["a"])
        for _ in range(10):
            output.add_row(result, ["x" * VALUE_CHARACTERS_MAX])
    assert [each.count for each in output.results] == [10] * RESULTS_MAX and output.notes
    assert 0 < sum(len(each.rows) for each in output.results) * VALUE_CHARACTERS_MAX <= CHARACTERS_MAX
