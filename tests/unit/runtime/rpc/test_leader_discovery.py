"""Callers find the leading control plane."""

import argparse
import asyncio

import pytest

from control_plane.election.standby import Standby
from runtime.rpc.callers import caller
from runtime.rpc.leader_discovery import control_argument
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers
from tests.harness.ports import free_ports
from volume.errors import PeerUnavailable


@pytest.fixture
async def transport():
    transport = SocketTransport()
    yield transport
    await transport.close()


@pytest.fixture
def addresses():
    port = free_ports(3)
    return [f"127.0.0.1:{port + at}" for at in range(3)]


async def lead(transport, address):
    async def where(_):
        return caller().called.encode()

    return await transport.serve(address, Handlers({"/Where": where}))


async def where(transport, control):
    return (await transport.call(control, "/Where", b"", timeout_s=20)).decode()


async def test_a_file_names_the_control_planes_and_may_change(transport, addresses, tmp_path):
    (file := tmp_path / "control-planes").write_text(",".join(addresses[:2]) + "\n")
    leader = await lead(transport, addresses[1])
    assert await where(transport, str(file)) == addresses[1]
    await leader.stop()
    with pytest.raises(PeerUnavailable, match="no control plane leads"):
        await where(transport, str(file))
    file.write_text(",".join(addresses))
    leader = await lead(transport, addresses[2])
    assert await where(transport, str(file)) == addresses[2]
    await leader.stop()


async def test_an_unreachable_address_does_not_hold_up_the_others(transport, addresses):
    silent = await asyncio.get_running_loop().create_server(asyncio.Protocol, *addresses[0].split(":"))
    leader = await lead(transport, addresses[2])
    assert await where(transport, ",".join(addresses)) == addresses[2]
    await leader.stop()
    silent.close()


async def test_a_standby_relays_a_caller_once_there_is_a_leader(transport, addresses):
    await (standby := Standby(addresses[0], lambda: addresses[1])).start()
    asking = asyncio.create_task(where(transport, addresses[0]))
    leader = await lead(transport, addresses[1])
    assert await asking == addresses[1]
    await leader.stop()
    await standby.stop()


def test_a_list_is_taken_as_users_write_it():
    assert control_argument("a:1, b:2,") == "a:1,b:2"
    for wrong in "", ",", "a:1,b":
        with pytest.raises(argparse.ArgumentTypeError):
            control_argument(wrong)
