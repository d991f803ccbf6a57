"""After an undo, the data equals that of a run without the bad transaction."""

from tests.harness.random_histories import RandomHistory, run_transactions

SEEDS = (0, 1)


def test_undo_equals_a_run_without_the_bad_transaction(database, history_seed: int) -> None:
    database.drop_schema("s")
    without = RandomHistory(database.name, history_seed, "s")
    run_transactions(database.session, without.setup, *without.earlier, *without.later)
    expected = without.contents(database.session)
    database.drop_schema("s")

    history = RandomHistory(database.name, history_seed, "s")
    run_transactions(database.session, history.setup, *history.earlier)
    span = database.mistake("BEGIN", *history.bad, "COMMIT")
    run_transactions(database.session, *history.later)
    assert history.contents(database.session) != expected
    script = database.undo_script(*span, merge=history_seed % 4 in (1, 2))
    apply = database.apply if history_seed % 2 else database.apply_text
    assert apply(script) == ""
    assert history.contents(database.session) == expected

    again = apply(script)  # it finds that the rows have changed, or that they are back already
    assert not again or "changed" in again
    assert history.contents(database.session) == expected
