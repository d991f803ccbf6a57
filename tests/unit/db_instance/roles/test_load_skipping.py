"""When a reader skips a bulk load."""

import pytest

from db_instance.engines.engine import Activity
from db_instance.roles.load_skipping import UNUSED_S, LoadSkipping, WriterRate
from volume.limits import MIB


def _seconds_that_skip(activity_at, *, mib_per_s=20, writer_is_busy=True):
    skipping = LoadSkipping(0, Activity(0, 0))
    return [
        second
        for second in range(1, 20)
        if skipping.should_skip(
            second,
            Activity(0, 0, received_bytes=second * mib_per_s * MIB)._replace(**activity_at(second)),
            writer_is_busy=writer_is_busy,
        )
    ]


def test_a_new_reader_first_waits_for_clients():
    assert _seconds_that_skip(lambda _: {})[0] == UNUSED_S


def test_a_reader_skips_some_time_after_its_last_client():
    assert _seconds_that_skip(lambda second: {"connections": second <= 8})[0] == 8 + UNUSED_S


@pytest.mark.parametrize(
    "activity_at",
    [
        lambda _: {"connections": 1},
        lambda second: {"sessions": second // 3},
        lambda _: {"busy_with": "replication"},
        lambda _: {"forbids_skipping": True},
    ],
    ids=["a connection", "short sessions", "a standby of its own", "a delay"],
)
def test_a_reader_that_is_in_use_keeps_replaying(activity_at):
    assert not _seconds_that_skip(activity_at)


def test_many_small_transactions_are_not_a_bulk_load():
    assert not _seconds_that_skip(lambda _: {}, mib_per_s=5)


def test_a_load_that_has_ended_is_skipped_only_if_the_reader_is_behind():
    assert not _seconds_that_skip(lambda _: {}, writer_is_busy=False)
    assert _seconds_that_skip(lambda _: {"lag_s": 2}, writer_is_busy=False)


def test_the_writer_is_busy_while_its_lsn_grows_quickly():
    rate, found = WriterRate(), []
    for now_s, lsn in (1, 90_000), (1.5, 92_000), (2, 92_400), (12, 97_000):
        rate.observe(now_s, lsn)
        found.append(rate.is_busy)
    assert found == [False, True, False, False]
