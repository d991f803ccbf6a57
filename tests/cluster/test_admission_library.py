"""An engine serves only with the admission library, and only on the sockets that its instance knows."""

import asyncio
import os
import shutil
import socket
import struct
import subprocess
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.engine import EngineName
from db_instance.engines.engine import EngineError
from db_instance.engines.listening import peer_process
from db_instance.engines.mysql.binaries import check_settings, find_binaries
from db_instance.engines.mysql.server import Mysql
from native import admission_library
from runtime.clock import RealClock
from sixfold.local.other_users import admits_other_users
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.ports import free_ports

pytestmark = pytest.mark.skipif(not admission_library(), reason="needs the C library")

_CAP_SYS_NICE_EP = struct.pack("<5I", 0x02000001, 1 << 23, 0, 0, 0)
_SERVERS = {EngineName.POSTGRES: "postgres", EngineName.MYSQL: "mysqld"}


@pytest.fixture(params=[EngineName.POSTGRES, pytest.param(EngineName.MYSQL, marks=pytest.mark.long)])
def kind(request):
    return request.param


@pytest.fixture
def folder(kind, request):
    return request.getfixturevalue("host_folder" if kind is EngineName.POSTGRES else "tmp_path")


def _own_server(kind, host):
    """Make an installation of links, except for a copy of the server. Return that copy."""
    installed, own = _installed(kind, host).folder, host.local.parent / "programs"
    subprocess.run(["cp", "-rs", installed.parent.resolve(), own], check=True, umask=0o022)
    server = own / "bin" / _SERVERS[kind]
    server.unlink()
    return shutil.copy(installed / server.name, server)


def _installed(kind, host):
    return host.binaries if kind is EngineName.POSTGRES else find_binaries(None)


async def _start(kind, host, server=None, **settings):
    binaries = replace(_installed(kind, host), **({"folder": server.parent} if server else {}))
    if kind is EngineName.POSTGRES:
        host.new_engine(binaries, **settings)
    else:
        await asyncio.to_thread(check_settings, binaries, settings)
        host.engine = Mysql(host.place, binaries, settings, RealClock())
    await host.engine.initialise()
    await host.engine.start(nothing)
    await host.engine.ready()


async def _admits_other_users(kind, host):
    return await asyncio.to_thread(admits_other_users, kind, f"127.0.0.1:{host.port}")


async def test_a_server_without_the_library_does_not_start(kind, folder):
    """The wrapper loads the library, which must not count for the server."""
    async with EngineHost(folder) as host:
        wrapper = await asyncio.to_thread(_own_server, kind, host)
        real = wrapper.rename(wrapper.with_name("real"))
        wrapper.write_text(f'#!/bin/sh\nunset LD_PRELOAD\nexec {real} "$@"\n')
        wrapper.chmod(0o755)
        with pytest.raises(EngineError, match="has not loaded Sixfold's admission library"):
            await _start(kind, host, wrapper)
        assert not [each for each in host.local.glob("*/run/*") if each.is_dir()]

        name = f".s.PGSQL.{host.port}" if kind is EngineName.POSTGRES else "mysql.sock"
        (host.local / kind / "run" / name).mkdir()  # as after an instance that was killed during a start
        wrapper.write_text(f'#!/bin/sh\nexec {real} "$@"\n')
        await _start(kind, host, wrapper)
        assert not await _admits_other_users(kind, host)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can set file capabilities")
async def test_a_server_with_file_capabilities_loads_the_library(kind, folder):
    async with EngineHost(folder) as host:
        server = await asyncio.to_thread(_own_server, kind, host)
        try:
            os.setxattr(server, "security.capability", _CAP_SYS_NICE_EP)
        except OSError as error:
            pytest.skip(f"cannot set file capabilities: {error}")
        await _start(kind, host, server)
        assert not await _admits_other_users(kind, host)


def _listeners(host):
    """Return the TCP ports and the directories of the Unix sockets on which the server listens."""
    (path,) = (each for each in host.local.glob("*/run/*") if each.is_socket() and each.name != "admission")
    handle, held = os.open(path, os.O_PATH), set()
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(f"/proc/self/fd/{handle}")
        os.close(handle)
        process = peer_process(client.fileno())
    for file in Path(f"/proc/{process}/fd").iterdir():
        with suppress(FileNotFoundError):
            held.add(os.readlink(file))

    def rows(tables, inode):
        lines = [
            line.split() for it in Path("/proc/net").glob(tables) for line in it.read_text().splitlines()
        ]
        return [each for each in lines if f"socket:[{each[inode]}]" in held]

    ports = {int(each[1].rpartition(":")[2], 16) for each in rows("tcp*", 9) if each[3] == "0A"}
    return ports | {os.path.dirname(each[7]) for each in rows("unix", 6) if each[3] == "00010000"}


@pytest.mark.long
async def test_a_stored_setting_opens_no_other_listener(kind, folder):
    port = free_ports(2)
    async with EngineHost(folder) as host:
        if kind is EngineName.POSTGRES:
            settings = {"unix-socket-directories": "/sixfold/local/tmp"}
            with (host.volume / "data/postgresql.auto.conf").open("a") as altered:
                altered.write(f"port = {port}\nunix_socket_directories = '/sixfold/local'\n")
        else:
            settings = {
                "mysqlx": "ON",
                "loose-plugin-mysqlx": "FORCE",
                "mysqlx_bind_address": "127.0.0.1",
                "mysqlx_port": str(port),
                "mysqlx_socket": "/sixfold/local/x.sock",
                "admin_address": "127.0.0.1",
                "admin_port": str(port + 1),
            }
        await _start(kind, host, **settings)
        assert _listeners(host) == {host.port, "/sixfold/local/run"}
