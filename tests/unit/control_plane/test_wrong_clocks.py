"""Wrong clocks delete no history, and never lead a restore, clone or backtrack to the wrong state."""

import asyncio
from dataclasses import replace

import pytest

from backup.restore_plan import plan_restore
from control_plane.probes.deployment_clock import DeploymentClock
from control_plane.rpc import clock_status
from control_plane.state import rules
from control_plane.state.clock_history import PROBATION_S, ClockHistory
from control_plane.state.models.core import ClusterSpec
from control_plane.state.volumes.fork_points import ANY_LSN, Bound
from sixfold.display.clock_status import clock_warnings
from tests.simulation.sim_clock import SimClock
from tests.unit.backup.backed_up_deployment import PLACE, BackedUpDeployment, backed_up
from tests.unit.volume_client.volume_world import World, in_world
from volume.errors import InvalidRequest, NotRestorable

DAY, MONTH = 86400, 30 * 86400


@pytest.fixture
def set_clocks(monkeypatch):
    return lambda seconds: monkeypatch.setattr(SimClock, "all_set_by", seconds)


def _now_us():
    return int(1e6 * SimClock().now())


async def _write(it: BackedUpDeployment, commits: int) -> dict[int, int]:
    """Return the LSN of the last commit, by time."""
    found = {}
    for _ in range(commits):
        await it.write(1)
        found[_now_us() - 300_000] = it.volume.vdl
    return found


async def _check(it: BackedUpDeployment, wanted: dict[int, int]) -> None:
    await it.until_complete()
    index = await it.archive.index()
    for time_us, lsn in wanted.items():
        assert (await it.world.forks.find("main", Bound(ANY_LSN, time_us))).point.lsn == lsn
        assert (await plan_restore(it.archive, index, time_us, _now_us())).mark.lsn == lsn


@pytest.mark.parametrize("wrong_by", [MONTH, -MONTH])
def test_times_before_and_after_a_wrong_clock_are_found_and_those_between_are_refused(set_clocks, wrong_by):
    async def scene(it: BackedUpDeployment) -> None:
        await it.enable()
        before = await _write(it, 6)
        await it.write(1)
        set_clocks(wrong_by)
        between_us = max(await _write(it, 4)) - wrong_by * 10**6
        set_clocks(0)
        await _check(it, before | await _write(it, 8))
        with pytest.raises(InvalidRequest, match="the clock was wrong"):
            await it.world.forks.find("main", Bound(ANY_LSN, between_us))
        with pytest.raises(NotRestorable, match="the clock was wrong"):
            await plan_restore(it.archive, await it.archive.index(), between_us, _now_us())
        assert 0 <= (await it.status()).behind_s < 10

    backed_up(scene)()


def test_a_backtrack_that_is_dated_in_the_future_does_not_hide_later_commits(set_clocks):
    async def scene(it: BackedUpDeployment) -> None:
        await it.enable()
        before = await _write(it, 3)
        await it.write(1)
        set_clocks(MONTH)
        await it.write(2)
        await it.volume.close()
        await it.world.forks.fork("main", "fork", Bound(ANY_LSN, min(before)))
        await it.world.metadata.change(rules.replace_volume, "main", "fork", "main~1", SimClock().now())
        it.volume = await it.world.open("w2")
        await it.write(2)
        await it.until_caught_up()
        set_clocks(0)
        await _check(it, before | await _write(it, 3))

    backed_up(scene)()


@pytest.mark.parametrize("wrong_by", [MONTH, -MONTH])
def test_a_writer_on_a_wrong_machine_stamps_the_deployments_time(wrong_by):
    async def scene(it: BackedUpDeployment) -> None:
        await it.enable()
        it.volume._clock.jump(wrong_by)
        await asyncio.sleep(3)
        await _check(it, await _write(it, 3))

    backed_up(scene)()


def test_history_outlives_a_jump_and_expires_after_a_retention_period_of_running_time(set_clocks):
    async def scene(it: BackedUpDeployment) -> None:
        async def beginnings():
            await it.supervise(15)
            (held,) = it.world.node_poller.node_reports()["a"].report.volumes.values()
            return held.window_from, (await it.archive.index()).bases[0].lsn

        await it.world.metadata.change(rules.set_window, "main", 200)
        it.backups.context = replace(it.backups.context, pace=replace(it.backups.context.pace, prune_s=10))
        await it.backups.enable("main", PLACE, keep_s=200)
        for _ in range(3):
            await it.write(12)
            window_from, first_base = await beginnings()
        set_clocks(MONTH)
        assert await beginnings() == await beginnings() == (window_from, first_base)
        await it.supervise(200)
        later = await beginnings()
        assert later[0] > window_from and later[1] > first_base

    backed_up(scene)()


def test_the_other_machines_outvote_a_wrong_clock():
    async def scene(world: World) -> None:
        clock = world.node_poller.deployment_clock
        world.nodes["a"].host.clock.jump(-60)
        world.node_poller._clock.jump(MONTH)
        await world.node_poller.poll(1.0)
        assert clock.now() == pytest.approx(SimClock().now(), abs=1)
        assert clock.skews() == pytest.approx({"a": -60, "control": MONTH}, abs=1)
        lines = list(clock_warnings(clock_status(clock)))
        assert "a is 60 s behind" in lines[0] and "control plane is 2,592,000 s ahead" in lines[1]
        assert [each.samples[0].value for each in clock.collect()] == pytest.approx([0, MONTH], abs=1)

    in_world(scene)


def test_the_next_control_plane_knows_of_a_jump_while_none_ran(set_clocks):
    async def scene(world: World) -> None:
        for set_by in (0, MONTH, MONTH):
            set_clocks(set_by)
            clock = DeploymentClock(SimClock(), world.metadata)
            running = asyncio.create_task(clock.run())
            await asyncio.sleep(30)
            running.cancel()
            await asyncio.wait([running])
        history = clock.history()
        assert (history.skipped_s(DAY), history.run_s) == pytest.approx((MONTH, 90), abs=1)
        assert "was stopped, or the clock jumped" in next(clock_warnings(clock_status(clock)))

    in_world(scene)


def test_a_step_back_takes_a_forward_jump_back_and_both_are_reported_for_a_day():
    history = ClockHistory(1000).advanced(1000 + MONTH, 0).advanced(1100, 40)
    assert history.skipped_s(DAY) == 100
    assert history.recent_jump() == history.back
    assert history.advanced(1100 + DAY, DAY).recent_jump() is None
    assert ClockHistory(1000).advanced(5000, 0, while_stopped=True).recent_jump() is None


def test_many_jumps_take_bounded_room_and_none_is_forgotten():
    history = ClockHistory(1000)
    for _ in range(100):
        history = history.advanced(history.now_s + 70, 10)
    assert len(history.forward) <= 16 and history.skipped_s(DAY) == 6000


@pytest.mark.parametrize(
    ("created_s", "expires_s", "delay_s"),
    [(900, 1600, 600), (900, 1000 + 7 * DAY, PROBATION_S), (1000 + MONTH, 1060 + MONTH, 0), (800, 900, 0)],
)
def test_a_jump_delays_the_end_of_a_time_to_live_that_it_skips(created_s, expires_s, delay_s):
    profile, jumped = (
        ClusterSpec(created_s=created_s, expires_s=expires_s),
        ClockHistory(1000).advanced(1000 + MONTH, 0),
    )
    assert jumped.advanced(jumped.now_s, 0).delays_expiry(profile) == bool(delay_s)
    assert jumped.advanced(jumped.now_s + delay_s / 2, delay_s / 2).delays_expiry(profile) == bool(delay_s)
    assert not jumped.advanced(jumped.now_s + delay_s, delay_s).delays_expiry(profile)


def test_history_expires_although_the_leader_crashes_every_few_minutes():
    async def scene(world: World) -> None:
        for _ in range(10):
            clock = DeploymentClock(SimClock(), world.metadata)
            for _ in range(60):
                await clock._save_if_due()
                await asyncio.sleep(4)
        assert DeploymentClock(SimClock(), world.metadata).history().skipped_s(600) < 120

    in_world(scene)
