"""After an undo, the data equals that of a run without the bad transaction."""

import pytest

from tests.harness.random_histories import RandomHistory, run_transactions


@pytest.mark.seeds(2)
def test_undo_equals_a_run_without_the_bad_transaction(database, seed: int) -> None:
    database.drop_schema("s")
    without = RandomHistory(database.name, seed, "s")
    run_transactions(database.session, without.setup, *without.earlier, *without.later)
    expected = without.contents(database.session)
    database.drop_schema("s")

    history = RandomHistory(database.name, seed, "s")
    run_transactions(database.session, history.setup, *history.earlier)
    span = database.mistake("BEGIN", *history.bad, "COMMIT")
    run_transactions(database.session, *history.later)
    assert history.contents(database.session) != expected
    script = database.undo_script(*span, merge=seed % 4 in (1, 2))
    apply = database.apply if seed % 2 else database.apply_text
    assert apply(script) == ""
    assert history.contents(database.session) == expected

    again = apply(script)  # it finds that the rows have changed, or that they are back already
    assert not again or "changed" in again
    assert history.contents(database.session) == expected
