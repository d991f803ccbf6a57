"""A command acts only on the deployment of its data directory, whatever else listens on its ports."""

import asyncio
import shutil
import socket
from contextlib import asynccontextmanager

import pytest

from clients.control import CONTROL
from clients.deployment.access import control_address
from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from launcher.command_lines import command_line
from proto.control_pb2 import DeleteClusterRequest
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.rpc.calls import calls_handler
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.stream_server import StreamServer
from runtime.rpc.transport import Handlers
from sixfold.commands.console.verbs import console
from sixfold.commands.sql import sql
from sixfold.commands.up import up
from sixfold.local.layout import cluster_spec
from sixfold.local.master_key import KeyOptions
from sixfold.options import Deployment
from tests.harness.idle_process import idle_process
from tests.harness.ports import free_ports
from volume.errors import WrongDeployment


@pytest.fixture
def folder(tmp_path):
    folder = DataDirectory(tmp_path / "original")
    folder.make()
    folder.save(cluster_spec(free_ports(42)))
    folder.ensure_id()
    return folder


@asynccontextmanager
async def control_port(folder, *, is_older=False):
    """Listen where the directory's control plane would. Yields the names that it was asked to delete."""
    deleted, spec = [], folder.load()

    async def delete(request):
        deleted.append(DeleteClusterRequest.FromString(request).name)
        return b""

    handlers = {CONTROL.method(DeleteClusterRequest): delete}
    if is_older:  # it knows no deployment ID
        server = StreamServer({"/sixfold.runtime.Streams/Calls": calls_handler(handlers)})
        await server.start("127.0.0.1", spec.base_port + 10)
    else:
        transport = SocketTransport(deployment=folder.deployment_id())
        server = await transport.serve(spec.control.address, Handlers(handlers))
    try:
        yield deleted
    finally:
        await server.stop()


async def delete_monday(path, control=None):
    def ask():
        with ControlClient(control_address(path, control)) as client:
            client.change(DeleteClusterRequest(name="monday"))

    await asyncio.to_thread(ask)


async def test_a_copied_directory_does_not_reach_its_original(folder, tmp_path):
    copy = shutil.copytree(folder.path, tmp_path / "copy")
    async with control_port(folder) as deleted:
        with pytest.raises(WrongDeployment):
            await delete_monday(copy)
        assert deleted == []
        await delete_monday(folder.path)
        await delete_monday(copy, folder.load().control.address)
        assert deleted == ["monday", "monday"]


async def test_a_stopped_directory_does_not_reach_an_older_release(folder):
    async with control_port(folder, is_older=True) as deleted:
        with pytest.raises(WrongDeployment):
            await delete_monday(folder.path)
        assert deleted == []


def test_a_renamed_directory_keeps_its_id(folder, tmp_path):
    before = folder.deployment_id()
    folder.ensure_id()
    assert DataDirectory(folder.path.rename(tmp_path / "renamed")).deployment_id() == before


def test_every_process_gets_the_id(folder):
    spec = folder.load()
    for process in spec.processes:
        assert f"--deployment {folder.deployment_id()}" in " ".join(command_line(folder, spec, process))


def test_sql_sends_nothing_to_a_port_that_its_instances_have_left(folder):
    with (
        idle_process("--id", "s1", "--dir", str(folder.data_dir("s1"))) as pid,
        socket.create_server(("127.0.0.1", folder.load().base_port)),
    ):
        pids.write_pid(folder, "s1", pid)
        with pytest.raises(CommandFailed, match="db1 is not running, and another deployment or program"):
            sql(Deployment(folder.path), "DROP TABLE orders")


def test_the_console_of_another_deployment_is_not_opened(folder):
    with socket.create_server(("127.0.0.1", folder.load().base_port + 17)), pytest.raises(WrongDeployment):
        console(Deployment(folder.path), only_print=True)


def test_existing_creates_nothing(folder, tmp_path):
    with pytest.raises(CommandFailed, match=r"cluster\.json is missing"):
        up(tmp_path / "unmounted", existing=True, master_key=KeyOptions(tmp_path / "master.key"))
    assert list(tmp_path.iterdir()) == [folder.path]
    with pytest.raises(CommandFailed, match=r"metadata\.db is missing"):
        up(folder.path, existing=True)
