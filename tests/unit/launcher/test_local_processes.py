"""Real child processes: tiny ones that only wait for a signal."""

import asyncio
import os
import random
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import Any, cast

import pytest
from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs

from cluster.processes import DesiredState, ProcessStatus
from control_plane.machines.loopback import LoopbackMachine
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.health import NodeHealth
from control_plane.rpc import ControlServer, own_status
from control_plane.state.models.core import NodeId
from control_plane.status.gauges import Gauges
from control_plane.storage_controller import StorageController
from launcher import local_processes, pids
from launcher.assignment import running_of
from launcher.data_directory import DataDirectory, DeploymentSpec, ProcessSpec
from launcher.local_processes import ProcessSupervisor
from proto import control_pb2 as pb
from runtime.clock import RealClock
from runtime.files.shutdown_files import ShutdownFiles
from tests.harness.waiting import wait_until_async
from volume.errors import InvalidRequest, VolumeBusy

WAIT = "import signal; signal.pause()"
STUBBORN = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('deaf', flush=True)\nwhile 1: signal.pause()"
END_AT_ONCE = "raise SystemExit(3)"

DEADLINE_S = 10.0


def process(id: str, role: str = "storage", az: str = "az1") -> ProcessSpec:
    return ProcessSpec(id, role, az, "127.0.0.1:1", "127.0.0.1:2")


SPEC = DeploymentSpec(
    "main",
    1 << 20,
    5440,
    "127.0.0.1:5440",
    (process("control", "control", ""), process("s1"), process("s2", az="az2"), process("w1", "instance")),
)


class World:
    """A data directory, and successive control planes that run its processes."""

    def __init__(self, path: Path) -> None:
        self.folder = DataDirectory(path)
        self.folder.make()
        self.folder.save(SPEC)
        self.programs = {each.id: WAIT for each in SPEC.processes}
        self.local = self.control_plane()

    def control_plane(self) -> ProcessSupervisor:
        return ProcessSupervisor(self.folder, RealClock(), random.Random(1), self._command)

    def _command(self, folder: DataDirectory, spec: DeploymentSpec, process: ProcessSpec) -> list[str]:
        words = [sys.executable, "-S", "-E", "-c", self.programs[process.id]]
        return [*words, "--id", process.id, "--dir", str(folder.data_dir(process.id))]

    def facts(self, id: str) -> ProcessStatus:
        return next(facts for facts in self.local.statuses() if facts.id == id)

    def pid(self, id: str) -> int:
        pid = self.facts(id).pid
        assert pid is not None
        return pid

    async def until(self, done: Callable[[], bool]) -> None:
        await wait_until_async(done, DEADLINE_S)


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    world = World(tmp_path)
    yield world
    for each in SPEC.processes:
        if (alive := pids.search(world.folder, each.id)) is not None:
            os.kill(alive.pid, signal.SIGKILL)
    await world.until(lambda: all(facts.pid is None for facts in world.local.statuses()))


async def test_a_missing_process_is_started_in_its_own_session(world: World) -> None:
    world.local.step()
    assert [facts.id for facts in world.local.statuses() if facts.pid] == ["s1", "s2", "w1"]
    assert os.getsid(world.pid("s1")) == world.pid("s1")
    before = world.pid("s1")
    world.local.step()
    assert world.pid("s1") == before


async def test_running_processes_are_adopted_after_a_restart(world: World) -> None:
    world.local.step()
    before = {facts.id: facts.pid for facts in world.local.statuses()}
    world.local = world.control_plane()
    world.local.step()
    assert {facts.id: facts.pid for facts in world.local.statuses()} == before


async def test_a_process_whose_pid_file_was_never_written_is_found(world: World) -> None:
    world.local.step()
    before = world.pid("s1")
    await world.until(lambda: pids.find(world.folder, "s1") is not None)  # it shows its name
    world.folder.pid_file("s1").unlink()
    world.local = world.control_plane()
    world.local.step()
    assert world.pid("s1") == before


async def test_a_pid_that_another_process_got_is_not_ours(world: World) -> None:
    pids.write_pid(world.folder, "s1", os.getpid())
    assert pids.find(world.folder, "s1") is None
    world.local.step()
    assert world.pid("s1") != os.getpid()


async def test_a_pid_of_a_program_whose_name_is_no_text_is_not_ours(world: World, tmp_path: Path) -> None:
    program = tmp_path / os.fsdecode(b"\xff")
    program.write_text("#!/bin/sh\nread line\n")
    program.chmod(0o755)
    other = await asyncio.create_subprocess_exec(program, stdin=subprocess.PIPE)
    await world.until(lambda: b"\xff" in Path(f"/proc/{other.pid}/stat").read_bytes())
    pids.write_pid(world.folder, "s1", other.pid)
    assert pids.find(world.folder, "s1") is None
    await other.communicate(b"\n")


@pytest.mark.parametrize("adopted", [False, True])
async def test_a_crashed_process_is_restarted_at_once(world: World, adopted: bool) -> None:
    world.local.step()
    if adopted:
        children = world.local  # we must reap them, because no init does it here
        world.local = world.control_plane()
    before = world.pid("s1")
    os.kill(before, signal.SIGKILL)
    await world.until(lambda: world.facts("s1").pid is None)
    facts = world.facts("s1")
    assert facts.crashes == 1
    assert facts.restart_in_s == 0
    await world.until(lambda: world.local.step() or world.facts("s1").pid is not None)
    assert world.pid("s1") != before
    if adopted:
        children.statuses()


async def test_a_process_that_cannot_start_is_counted_and_says_how_it_ended(world: World) -> None:
    world.programs["s1"] = END_AT_ONCE
    await world.until(lambda: world.local.step() or world.facts("s1").crashes >= 2)
    assert world.facts("s1").last_exit == "exited with status 3"


async def test_a_process_that_cannot_be_started_holds_up_no_other(world: World) -> None:
    world.folder.data_dir("s1").write_text("where its folder should be")
    await world.until(lambda: world.local.step() or world.facts("s1").crashes >= 2)
    assert [facts.id for facts in world.local.statuses() if facts.pid] == ["s2", "w1"]
    assert world.facts("s1").last_exit.startswith("not started: [Errno 17]")
    assert world.facts("s1").restart_in_s > 0, "it is not tried ten times a second"
    world.folder.data_dir("s1").unlink()
    await world.until(lambda: world.local.step() or world.facts("s1").pid is not None)


async def test_a_process_whose_pid_file_cannot_be_written_does_not_count_as_started(world: World) -> None:
    in_its_way = world.folder.pid_file("s1").with_suffix(".new")
    in_its_way.mkdir()
    await world.until(lambda: world.local.step() or world.facts("s1").crashes >= 2)
    assert pids.search(world.folder, "s1") is None, "nothing runs that nobody knows of"
    in_its_way.rmdir()
    await world.until(lambda: world.local.step() or world.facts("s1").pid is not None)


async def test_a_process_is_found_whichever_way_the_directory_is_typed(world: World, tmp_path: Path) -> None:
    world.local.step()
    await world.until(lambda: pids.find(world.folder, "s1") is not None)  # it shows its name
    (tmp_path / "link").symlink_to(tmp_path)
    for typed in (tmp_path / "run" / "..", tmp_path / "link"):
        found = pids.find(DataDirectory(typed), "s1")
        assert found is not None, f"`sixfold down --dir {typed}` says that nothing runs"


async def test_a_process_is_found_where_its_pid_file_cannot_be_written(world: World) -> None:
    world.local.step()
    await world.until(lambda: pids.find(world.folder, "s1") is not None)  # it shows its name
    world.folder.pid_file("s1").unlink()
    world.folder.pid_file("s1").with_suffix(".new").mkdir()
    found = pids.search(world.folder, "s1")
    assert found is not None and found.pid == world.pid("s1")


async def test_a_running_process_of_the_same_name_is_adopted(world: World) -> None:
    """`sixfold faults restart` and the control plane have both started it, and one of the two found its ports taken."""
    command = world._command(world.folder, SPEC, SPEC.process("s1"))
    other = pids.start(world.folder, "s1", command)
    await world.until(lambda: pids.find(world.folder, "s1") is not None)
    world.folder.pid_file("s1").unlink()
    world.local._record_of("s1").searched = True  # it did not exist yet at the last search
    world.local.step()
    assert world.pid("s1") != other.pid
    os.kill(world.pid("s1"), signal.SIGKILL)
    await world.until(lambda: world.local.step() or world.facts("s1").pid == other.pid)
    os.kill(other.pid, signal.SIGKILL)
    other.wait()


async def test_a_killed_process_stays_dead_until_it_is_started(world: World) -> None:
    world.local.step()
    assert await world.local.set_wanted("s1", DesiredState.KILLED) == ["s1"]
    assert world.facts("s1").pid is None
    world.local.step()
    assert world.facts("s1").pid is None
    world.local = world.control_plane()
    world.local.step()
    assert world.facts("s1").pid is None
    await world.local.set_wanted("s1", DesiredState.RUNNING)
    assert world.facts("s1").pid is not None


async def test_a_zone_is_paused_and_continues(world: World) -> None:
    world.local.step()
    before = world.pid("s1")
    assert await world.local.set_wanted("az1", DesiredState.PAUSED) == ["s1", "w1"]
    assert [facts.id for facts in world.local.statuses() if facts.paused] == ["s1", "w1"]
    await world.local.set_wanted("az1", DesiredState.RUNNING)
    assert not any(facts.paused for facts in world.local.statuses())
    assert world.pid("s1") == before


async def test_a_process_that_is_not_running_cannot_be_frozen(world: World) -> None:
    await world.local.set_wanted("s1", DesiredState.KILLED)
    with pytest.raises(InvalidRequest):
        await world.local.set_wanted("s1", DesiredState.PAUSED)
    for nobody in ("s9", "control", ""):
        with pytest.raises(InvalidRequest):
            await world.local.set_wanted(nobody, DesiredState.KILLED)


async def test_a_request_that_cannot_be_stored_is_refused_with_the_reason(world: World) -> None:
    world.local.step()
    before = world.pid("s1")
    world.folder.spec_file.with_suffix(".new").mkdir()  # has the effect of a full disk
    with pytest.raises(VolumeBusy, match=r"cannot save the desired state: .*cluster\.new"):
        await world.local.set_wanted("s1", DesiredState.KILLED)
    assert world.pid("s1") == before


async def test_changes_from_the_command_line_are_applied_too(world: World) -> None:
    world.local.step()
    world.folder.change(lambda spec: spec.with_wanted({"s2"}, DesiredState.KILLED))
    world.local.step()
    await world.until(lambda: world.facts("s2").pid is None)


async def test_a_shutdown_stops_instances_first_and_restarts_nothing(world: World) -> None:
    world.local.step()
    await world.local.set_wanted("s2", DesiredState.PAUSED)
    await world.local.stop_all()
    assert all(facts.pid is None for facts in world.local.statuses())
    world.local.step()
    assert all(facts.pid is None for facts in world.local.statuses())


async def test_a_shutdown_whose_client_goes_away_continues_and_nothing_is_started_meanwhile(
    world: World,
) -> None:
    world.programs["w1"] = STUBBORN
    world.local.step()
    await world.until(lambda: world.folder.stderr_file("w1").read_text() == "deaf\n")
    nothing, on_exit = cast(Any, None), asyncio.Event()
    edge = ControlServer(
        own_status("control", ""),
        "main",
        nothing,
        nothing,
        nothing,
        nothing,
        nothing,
        world.local,
        on_exit.set,
    )
    asked = asyncio.create_task(edge.shutdown(pb.ShutdownRequest()))
    await world.until(lambda: world.local.is_stopping)
    with pytest.raises(VolumeBusy, match="s1: the deployment is stopping"):
        await world.local.set_wanted("s1", DesiredState.RUNNING)
    asked.cancel()
    os.kill(world.pid("w1"), signal.SIGKILL)
    await world.until(on_exit.is_set)
    assert all(facts.pid is None for facts in world.local.statuses())


async def test_a_process_that_ignores_sigterm_is_killed(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("launcher.local_processes.STOP_S_MAX", 0.05)
    world.programs["s1"] = STUBBORN
    world.local.step()
    await world.until(lambda: world.folder.stderr_file("s1").read_text() == "deaf\n")
    await world.local.stop_all()
    assert all(facts.pid is None for facts in world.local.statuses())
    assert "s1: it was killed" in world.facts("s1").warnings[0][1]


async def test_a_process_is_not_killed_while_its_shutdown_sends_heartbeats(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("launcher.local_processes.STOP_S_MAX", 0.05)
    monkeypatch.setattr("runtime.files.shutdown_files._HEARTBEAT_S_MAX", 1000.0)
    world.programs["w1"] = world.programs["s1"] = STUBBORN
    world.local.step()
    await world.until(lambda: all(world.folder.stderr_file(id).read_text() for id in ("w1", "s1")))
    (files := ShutdownFiles(world.folder.data_dir("w1"))).heartbeat("shutting down")
    stopping = asyncio.create_task(world.local.stop(["w1"]))
    await world.until(lambda: world.facts("w1").shutdown == "shutting down")
    await world.local.stop(["s1"])  # its timeout begins later, and expires
    assert world.facts("w1").pid and not files.warnings()
    files.clear_heartbeat()
    await stopping
    assert "crash recovery" in running_of([world.facts("w1")])[0].warnings[0].message


async def test_a_cluster_file_that_vanished_changes_nothing(world: World) -> None:
    world.local.step()
    before = world.pid("s1")
    world.folder.spec_file.unlink()
    with pytest.raises(FileNotFoundError):
        world.local.step()
    world.folder.save(replace(SPEC))
    assert world.pid("s1") == before


@pytest.mark.parametrize("damaged", [False, True], ids=["gone", "damaged"])
async def test_without_the_cluster_file_the_control_plane_continues(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damaged: bool
) -> None:
    monkeypatch.setattr("control_plane.storage_controller.CLUSTER_EVERY_S", 0.01)
    metadata, nothing = Metadata(SqliteStore(tmp_path / "metadata.db")), cast(Any, _Idle())
    gauges, machine = (
        Gauges(CollectorRegistry(), metadata),
        LoopbackMachine(metadata, RealClock(), world.local),
    )
    supervisor = StorageController(
        nothing, nothing, nothing, machine, gauges, 1 << 20, RealClock(), random.Random(1)
    )
    if damaged:
        world.folder.spec_file.write_bytes(b"\xff")
    else:
        world.folder.spec_file.unlink()
    with capture_logs() as told:
        running = asyncio.create_task(supervisor.run())
        await world.until(lambda: any(each["event"] == "processes.unattended" for each in told))
        world.folder.save(replace(SPEC))
        await world.until(lambda: world.facts("w1").pid is not None)
    assert not running.done()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await metadata.close()


class _Idle:
    """A stub for storage that has nothing to do."""

    async def poll(self, wait_s: float) -> None: ...

    async def node_health(self) -> dict[NodeId, NodeHealth]:
        return {}

    async def are_settled(self) -> bool:
        return False

    async def create_main(self, segment_size: int) -> None: ...

    async def create_missing(self) -> None: ...

    async def reconcile(self) -> None: ...

    async def drop_expired(self) -> None: ...

    @property
    def windows(self) -> "_Idle":
        return self

    leases = deployment_clock = windows
    actual, now_s = MappingProxyType({}), 0.0

    def history(self) -> "_Idle":
        return self

    def answering(self) -> frozenset[NodeId]:
        return frozenset()


async def test_a_storage_node_is_removed_permanently(world: World) -> None:
    world.local.step()
    world.folder.data_dir("s1").mkdir(exist_ok=True)
    (world.folder.data_dir("s1") / "file").write_text("x")
    pid = world.pid("s1")
    assert (world.local.has("storage", "s1"), world.local.has("storage", "w1")) == (True, False)
    for id in ("s99", "s1", "s1"):
        await world.local.remove(id)
    world.local.step()
    assert [facts.id for facts in world.local.statuses()] == ["s2", "w1"]
    assert world.pid("w1")
    assert not world.folder.data_dir("s1").exists()
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_a_storage_node_whose_process_does_not_end_stays(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.local.step()
    pid = world.pid("s1")
    with monkeypatch.context() as patched:
        patched.setattr(pids, "send", lambda _pid, _signal: None)
        patched.setattr(local_processes, "SETTLE_S_MAX", 0.1)
        with pytest.raises(VolumeBusy, match="remove s1: its process has not exited yet"):
            await world.local.remove("s1")
    assert (world.local.has("storage", "s1"), world.pid("s1")) == (True, pid)
    await world.local.remove("s1")
    assert not world.local.has("storage", "s1")
    assert not world.folder.pid_file("s1").exists()
