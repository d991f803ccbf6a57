"""The writer role, with a simulated PostgreSQL in virtual time."""

import asyncio
from pathlib import Path

from cluster.assignment import Assignment
from cluster.engine import Database
from db_instance.config import InstanceConfig
from db_instance.engines.engine import EngineKilled
from db_instance.engines.lease_file import LeaseFile
from db_instance.management.parameter_applier import ParameterApplier
from db_instance.management.software import Installations
from db_instance.management.usage_counters import UsageCounters
from db_instance.roles.role import InstanceContext
from db_instance.roles.writer import Writer
from tests.simulation.log_server import LogServer, SimEnvironment
from tests.simulation.process import Process
from tests.simulation.sim_cache import SimCacheFiles
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import CONTROL, GROUP, VOLUME, World, in_world
from volume.limits import STALL_TOLERANCE_S
from volume_client.local.cache import LocalCache


def _start(world: World, tmp_path: Path, server: type[LogServer], lease=None) -> Process:
    site = SimEnvironment(world.rng, lambda _one, _other: True, lambda _task: None)
    config = InstanceConfig(
        id="w1",
        az="az1",
        dir=tmp_path,
        control=CONTROL,
        listen="w1:1",
        metrics="",
        sql="w1:2",
        endpoint="",
        volume="main",
        postgres=None,
        settings={},
        cache_bytes=1 << 20,
        password="",
    )
    process = Process("w1")
    host = world.network.host("w1", process)
    context = InstanceContext(
        config,
        host,
        SimClock(),
        world.rng,
        site.kind._replace(new=server),
        Installations(config, site.kind),
        site.mount,
        lease or LeaseFile(),
        LocalCache(SimCacheFiles(world.rng), 1 << 20),
        UsageCounters(SimClock(), lambda: 0.0),
        lambda: None,
        ParameterApplier(lambda _: None, SimClock(), lambda: None),
    )  # type: ignore[arg-type]
    assignment = Assignment(1, "w1", "w1:1", "w1:2", alone=True, database=Database(VOLUME))
    process.spawn(Writer(context, assignment).run)
    return process


def test_failed_starts_back_off(tmp_path: Path) -> None:
    starts: list[float] = []

    class TooLarge(LogServer):
        """An engine that the kernel kills at every start, because memory is short."""

        async def ready(self) -> None:
            starts.append(SimClock().monotonic())
            raise EngineKilled("out of memory")

    async def scene(world: World) -> None:
        process = _start(world, tmp_path, TooLarge)
        await asyncio.sleep(10.0)
        await process.kill()

    in_world(scene)
    assert len(starts) > 5
    assert all(after - before >= 0.5 for before, after in zip(starts, starts[1:], strict=False))


def test_the_watchdog_gets_each_lease_extension_at_once(tmp_path: Path) -> None:
    async def scene(world: World) -> None:
        process = _start(world, tmp_path, LogServer, lease := LeaseFile())
        await asyncio.sleep(3.0)
        for _ in range(40):
            await asyncio.sleep(0.05)
            assert lease.until_s - SimClock().monotonic() > STALL_TOLERANCE_S - 0.05
        await process.kill()

    in_world(scene)


def test_a_restart_adds_no_range_to_the_timeline_unless_its_file_is_corrupt(tmp_path: Path) -> None:
    async def ranges_after_a_run(world: World) -> int:
        process = _start(world, tmp_path, LogServer)
        await asyncio.sleep(10.0)
        timeline = world.nodes["a"].host.segment(VOLUME, GROUP).chain.timeline
        await process.kill()
        return len(timeline.annulled)

    async def scene(world: World) -> None:
        assert [await ranges_after_a_run(world) for _ in range(3)] == [1, 1, 1]
        (tmp_path / "volume.closed").write_bytes(b"torn")
        assert await ranges_after_a_run(world) == 2

    in_world(scene)
