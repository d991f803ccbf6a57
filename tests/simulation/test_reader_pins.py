"""A reader releases a read snapshot that has left the retention window, however small its overlay is."""

import asyncio
import math

import pytest

import db_instance.roles.reader
import db_instance.roles.rebasing
import volume_client.pins
from proto import control_pb2
from tests.harness.waiting import wait_until_async
from tests.simulation import failovers
from tests.simulation.nodes import replaced, small_limits
from tests.simulation.trace import Trace
from tests.simulation.virtual_loop import run


@pytest.mark.parametrize("rebases", [True, False])
def test_a_reader_moves_to_a_newer_snapshot(rebases):
    limits = {
        # The simulation's short lease may expire between two renewals, which also restarts a reader.
        db_instance.roles.reader: {"PRIVATE_BYTES_MAX": 2**40, "READER_LEASE_S": 10.0},
        db_instance.roles.rebasing: {"GROWTH_BYTES": 2**40, "_GROWTH_BYTES_MIN": math.inf},
        volume_client.pins: {"LIFETIME_S_MIN": 0, "_RENEW_S": 1},
    }
    with small_limits(seed=1), replaced(failovers._SMALL), replaced(limits):
        run(_scene(rebases))


async def _scene(rebases):
    world = failovers.FailoverWorld(1, Trace(echo=False))
    world.site.readers_rebase = rebases
    await world.start()
    await world.check_final_state()
    assert await world.ask_control("SetWindow", control_pb2.SetWindowRequest(volume="main", window_s=1), 5)
    machine = next(each for each in world.machines if not world.site.servers[each.port].writes)
    server, reader = world.site.servers[machine.port], machine.instance.current_role
    first = reader._overlay.snapshot
    clients = [asyncio.create_task(world.use()) for _ in range(4)]

    await wait_until_async(lambda: reader._overlay.snapshot is not first, 120, 0.5)
    assert first.overdue_s

    world.closed = True
    await asyncio.wait(clients)
    await world.check_final_state()
    assert (world.site.servers[machine.port] is server) == rebases
    await world.stop_all()
