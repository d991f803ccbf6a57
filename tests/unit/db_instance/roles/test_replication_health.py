"""When silence or lag counts against a reader, and how values from PostgreSQL and from users are parsed."""

import pytest

from db_instance.config import setting_of
from db_instance.engines.engine import Activity
from db_instance.engines.postgres.files.start import serves_readers
from db_instance.roles.replication_health import ReplayWatch, ReplicationWatch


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
    ("replayed", "written", "options", "restarts_s"),
    [
        (lambda s: 20 * s, lambda s: 100 * s, {}, 86),
        (lambda s: 20 * s, lambda s: 100 * s, {"forbids_skipping": True}, None),
        (lambda s: 20 * s, lambda s: 100 * s, {"busy_with": "replication"}, None),
        (lambda s: min(s, 5), lambda s: 100 * s, {}, None),
        (lambda s: s // 30, lambda s: 100 * s, {}, None),
        (lambda s: 100 * s, lambda s: 100 * s + 5000, {}, None),
        (lambda s: 120 * s, lambda s: 100 * s + 50_000, {}, None),
    ],
    ids=["slow", "a delay", "a subscriber", "paused", "waits for queries", "50 s behind", "catches up"],
)
def test_a_reader_restarts_only_if_its_disk_keeps_it_behind(replayed, written, options, restarts_s) -> None:
    def first_restart_s(**disk):
        watch = ReplayWatch()
        for now_s in range(1, 600):
            activity = Activity(0, 0, written(now_s) - replayed(now_s), position=replayed(now_s), **options)
            if watch.problem(activity, now_s, **disk):
                return now_s
        return None

    assert first_restart_s(disk_is_saturated=True) == restarts_s
    assert first_restart_s(disk_is_saturated=False) is None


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
