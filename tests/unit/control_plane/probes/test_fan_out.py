"""Concurrent requests to many processes."""

import asyncio
import gc

from control_plane.probes.fan_out import gather_responses
from tests.simulation.virtual_loop import run
from volume.errors import PeerUnavailable


def test_an_error_that_is_no_longer_awaited_is_not_reported() -> None:
    """The simulation's event loop fails on exceptions that were never retrieved."""

    async def refuse() -> None:
        raise PeerUnavailable("connection refused")

    async def scene() -> None:
        asking = asyncio.create_task(gather_responses([refuse(), asyncio.sleep(5), asyncio.sleep(5)]))
        await asyncio.sleep(1)
        asking.cancel()
        await asyncio.wait([asking])
        del asking
        gc.collect()

    run(scene())


def test_a_slow_node_is_waited_for_while_a_zone_is_lost() -> None:
    async def refuse() -> None:
        raise PeerUnavailable("connection refused")

    questions = [refuse(), refuse(), *(asyncio.sleep(0, "quick") for _ in range(3)), asyncio.sleep(1, "slow")]
    assert run(gather_responses(questions)) == [None, None, "quick", "quick", "quick", "slow"]
