"""The meter's rules: the minimum of ten minutes, restarts, months, backups and bounds."""

import json
from datetime import UTC, datetime

import pytest

from cluster.usage import SCALED, UsageCounts
from control_plane.metering.history import MeterHistory, Sample, SeriesName
from control_plane.metering.rules import DELETED_MAX, MONTHS_MAX, OTHERS, Metering, Reading
from control_plane.state.models.usage import DAY_S, MeterState, VolumeDay, backup_bytes
from volume.limits import GIB
from volume.typed_json import as_json, typed

START = datetime(2026, 3, 10, tzinfo=UTC).timestamp()
MAIN = ("2026-03", "main")


def look(meter, at_s, started_s=0, size="", cluster="main", **counts):
    meter.pass_time(START + at_s)
    meter.hold({cluster: {"size_bytes": GIB, "high_water_bytes": 2 * GIB, "keep_s": DAY_S}})
    meter.count(Reading("db1", cluster, size, UsageCounts(START + started_s, at_s - started_s, **counts), 2))


def restarted(saved):
    return Metering(typed(MeterState, json.loads(as_json(saved))))


def seconds(meter, key=MAIN):
    return sum(each.seconds for each in meter.usage[key].instances)


@pytest.fixture
def meter():
    found = Metering(MeterState())
    look(found, 1)
    return found


@pytest.mark.parametrize(("lives_s", "billed_s"), [(240, 600), (600, 600), (1530, 1530)])
def test_an_instance_costs_at_least_ten_minutes(meter, lives_s, billed_s):
    look(meter, lives_s / 2)
    look(meter, lives_s)
    assert seconds(meter) == billed_s


def test_a_crash_is_not_billed_as_a_start_but_a_stop_and_a_resize_are(meter):
    look(meter, 1000, writes=50)
    look(meter, 1102, started_s=1002, writes=7)
    assert (seconds(meter), meter.usage[MAIN].writes) == (1100, 57)
    look(meter, 5001, started_s=5000)
    assert seconds(meter) == 1700
    look(meter, 5002, started_s=5000, size="large")
    assert [(each.size, each.seconds) for each in meter.usage[MAIN].instances] == [("", 1700), ("large", 600)]


def test_an_elastic_cluster_costs_its_acu_seconds_and_no_minimum():
    meter = Metering(MeterState())
    for at_s, paused, counts in (
        (10, False, UsageCounts(START, 10, acu_s=5)),
        (30, True, UsageCounts(START, 30, acu_s=85)),
        (1000, False, UsageCounts(START, 30, acu_s=85)),
        (1004, False, UsageCounts(START + 1000, 4, acu_s=2)),
    ):
        meter = restarted(meter.state())
        meter.pass_time(START + at_s)
        meter.hold({"main": {"paused": paused}})
        meter.count(Reading("db1", "main", SCALED, counts, 2, is_elastic=True))
    (time,) = meter.usage[MAIN].instances
    assert (time.seconds, time.acu_s, meter.usage[MAIN].paused_s) == (34, 87, 970)


def test_a_new_control_plane_counts_nothing_twice_and_loses_nothing(meter):
    look(meter, 700, writes=10, pages_read=20)
    saved = meter.state()
    look(meter, 800, writes=30, pages_read=40)
    successor = restarted(saved)
    for each in (meter, successor):
        look(each, 2000, writes=35, pages_read=60)
    usage = successor.usage[MAIN]
    assert usage == meter.usage[MAIN]
    assert (usage.writes, usage.reads, seconds(successor)) == (35, 30, 2000)
    assert (usage.used_byte_s, usage.high_water_byte_s) == (1999 * GIB, 3998 * GIB)


def test_the_last_report_of_a_removed_instance_is_not_counted_for_a_new_one_of_its_name(meter):
    look(meter, 10, writes=5)
    meter.keep_instances({})
    look(meter, 10, cluster="other", writes=5)
    assert ("2026-03", "other") not in meter.usage
    look(meter, 20, started_s=15, cluster="other", writes=1)
    assert (seconds(meter, ("2026-03", "other")), meter.usage[MAIN].writes) == (600, 5)


def test_a_stopped_instance_costs_nothing_until_its_next_start(meter):
    meter.keep_instances({"db1": False})
    look(meter, 5000)
    assert (seconds(meter), meter.running()) == (600, {})
    meter.keep_instances({"db1": True})
    look(meter, 5010, started_s=5005)
    assert seconds(meter) == 1200


def test_only_starts_and_stops_count_as_changes(meter):
    saved = meter.state()
    look(meter, 3000, writes=3, transactions=900)
    assert not meter.has_update_for(saved)
    look(meter, 3010, started_s=3005)
    assert meter.has_update_for(saved)


def test_a_period_is_split_between_months(meter):
    look(meter, 44 * DAY_S + 1, writes=1000)
    april = ("2026-04", "main")
    assert (seconds(meter), seconds(meter, april)) == (22 * DAY_S, 22 * DAY_S + 1)
    assert meter.usage[april].writes == pytest.approx(500)
    assert meter.usage[april].used_byte_s == (22 * DAY_S + 1) * GIB


def test_the_state_is_bounded_and_keeps_its_sums(meter):
    for number in range(1, 100):
        look(meter, 10 * number + 1, started_s=10 * number, cluster=f"clone{number}")
    state = meter.state()
    assert len(state.usage) == DELETED_MAX + 2 and ("2026-03", OTHERS) in meter.usage
    assert sum(seconds(meter, key) for key in meter.usage) == 100 * 600
    look(meter, 1000 * DAY_S)
    assert len({each.month for each in meter.state().usage}) == MONTHS_MAX


@pytest.mark.parametrize(
    ("days", "snapshots", "billed"),
    [
        ([(100, 100), (100, 100)], 100, 200),  # AWS's example 5
        ([(100, 150), (150, 150)], 100, 200),  # AWS's example 6
        ([(100, 500)], 0, 0),  # one day is free
        ([(100, 1), (100, 2), (100, 3)], 0, 6),
    ],
)
def test_backup(days, snapshots, billed):
    window = [VolumeDay(0, size * GIB, log * GIB) for size, log in days]
    assert backup_bytes(window, snapshots * GIB) == billed * GIB


def test_a_snapshot_costs_once_it_is_older_than_the_window_or_its_cluster_is_gone(meter):
    meter.hold_snapshots({7: (1, "main")})
    assert meter.backups() == {}
    look(meter, 2 * DAY_S)
    meter.hold_snapshots({7: (1, "main"), 8: (7, "snapshot")})
    assert meter.backups() == {"main": 2 * GIB}
    meter.hold({})
    meter.pass_time(meter.at_s + 10)
    assert meter.usage[MAIN].backup_byte_s == 20 * GIB


def test_a_minute_has_the_means_and_sums_of_its_samples():
    history, empty = MeterHistory(), Sample(*[0.0] * len(Sample._fields))
    for at_s, seconds, connections in ((60, 2, 10), (65, 6, 2), (120, 5, 1)):
        sample = empty._replace(time_s=at_s, seconds=seconds, connections=connections, writes=3)
        history.add(SeriesName("main", "db1", "postgres"), sample)
    ((_, rows),) = history.rows(fine=False)
    minutes = [Sample(*row) for row in rows]
    assert [(each.time_s, each.connections, each.writes) for each in minutes] == [(60, 4, 6), (120, 1, 3)]
