"""The agent of a loopback deployment, with the control plane's handlers and processes that only wait."""

import asyncio
import sys

from clients.services import MACHINES
from cluster.processes import DesiredState
from control_plane.bootstrap import adopt
from control_plane.machines.registry import MachineRegistry
from control_plane.machines.rpc import MachineHandlers
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from launcher.agent import Agent
from launcher.local_processes import ProcessSupervisor
from runtime.clock import RealClock
from runtime.data_directory import DataDirectory
from runtime.rpc.socket_transport import SocketTransport
from sixfold.local.layout import cluster_spec
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until_async


def waiting_program(folder, spec, process):
    words = [sys.executable, "-S", "-E", "-c", "import signal; signal.pause()"]
    return [*words, "--id", process.id, "--dir", str(folder.data_dir(process.id))]


async def test_the_agent_reports_a_local_fault_and_follows_the_metadata(tmp_path):
    (folder := DataDirectory(tmp_path)).save(spec := cluster_spec(free_ports(20), copies=1))
    metadata, processes = (
        Metadata(SqliteStore(tmp_path / "db")),
        ProcessSupervisor(folder, None, waiting_program),
    )
    await metadata.change(adopt, spec)
    registry, transport = MachineRegistry(metadata, RealClock()), SocketTransport()
    agent = asyncio.create_task(Agent(folder, processes).run(stopping := asyncio.Event()))

    def running():
        return {each.id for each in processes.statuses() if each.pid}

    try:
        await wait_until_async(lambda: running() == {"control"}, 10)
        folder.change(lambda it: it.with_wanted({"api"}, DesiredState.KILLED).with_unreported(["api"]))
        handlers = MACHINES.handlers_of(MachineHandlers(metadata, registry, tmp_path, RealClock()))
        server = await transport.serve(spec.control.address, handlers)
        await wait_until_async(lambda: running() == {"control", "s1", "endpoints", "db1"}, 10)
        assert [each.process for each in metadata.known.overrides] == ["api"] and not folder.load().unreported
        await registry.set_wanted("api", DesiredState.RUNNING)
        await wait_until_async(lambda: "api" in running(), 10)
    finally:
        stopping.set()
        await agent
    assert not running()
    await server.stop()
    await metadata.close()
