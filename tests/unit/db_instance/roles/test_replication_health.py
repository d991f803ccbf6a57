"""When silence counts against a reader, and how values from PostgreSQL and from users are parsed."""

import pytest

from db_instance.config import setting_of
from db_instance.engines.engine import Activity
from db_instance.engines.postgres.files.start import serves_readers
from db_instance.roles.replication_health import ReplicationWatch


@pytest.mark.parametrize(
    ("served", "silent_s", "follows"),
    [
        ({1: range(100, 121)}, 4, True),
        ({1: range(100, 121)}, 6, False),
        ({1: range(100, 103)}, 19, True),  # the writer is lost
        ({1: [*range(100, 110), *range(117, 121)]}, 11, True),  # the writer has just come back
        ({1: range(100, 117), 2: range(117, 121)}, 6, True),  # the writer is new
        ({1: range(100, 110), 2: range(114, 121)}, 11, False),
    ],
)
def test_silence_counts_only_while_one_writer_serves(served, silent_s, follows) -> None:
    following = ReplicationWatch()
    for term, times in served.items():
        for now_s in times:
            following.note_writer_serves(term, now_s)
    assert (not following.problem(Activity(0, 0, silent_s=silent_s), 120)) == follows


@pytest.mark.parametrize(
    ("printed", "serves"), [("0/0", True), ("0/00000000", True), ("0/01000028", False), ("A/0", False)]
)
def test_wal_positions_are_read_with_and_without_leading_zeros(printed, serves) -> None:
    assert (
        serves_readers(
            {"Database cluster state": "in production", "Minimum recovery ending location": printed}
        )
        == serves
    )


@pytest.mark.parametrize(
    ("typed", "value"),
    [("''", ""), ('""', ""), ("'it''s'", "it's"), ('"$user", a', '"$user", a'), ("'a' 'b'", "'a' 'b'")],
)
def test_a_value_may_be_quoted(typed, value) -> None:
    assert setting_of(f"name={typed}") == ("name", value)
