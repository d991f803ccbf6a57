"""Bulk work waits for slow nodes, but only briefly."""

import asyncio
from dataclasses import dataclass

from tests.simulation.sim_clock import SimClock
from tests.simulation.virtual_loop import run
from volume.limits import MIB
from volume_client.writing.bulk_pace import BulkThrottle


@dataclass
class Node:
    """A stub for the connection to a storage node."""

    connected: bool = True
    queued_bytes: int = 0
    throttle_level: int = 0


def test_unused_waiting_time_is_saved_for_the_next_slow_node() -> None:
    async def main() -> None:
        quick, slow = Node(), Node()
        pace, written = BulkThrottle({"a": quick, "b": slow}, SimClock(), {}), 0

        async def waited_s(portions: int = 1) -> float:
            nonlocal written
            before = asyncio.get_running_loop().time()
            for _ in range(portions):
                written += MIB
                await pace.throttle(written)
            return asyncio.get_running_loop().time() - before

        assert await waited_s() == 0.0
        slow.queued_bytes = 100 * MIB
        assert 1.0 <= await waited_s() < 1.01, "all that was saved"
        assert 0.99 <= await waited_s(portions=20) < 1.11, "20 MiB/s from then on"
        slow.connected = False
        assert await waited_s(portions=4) == 0.0
        slow.connected = True
        assert 0.25 <= await waited_s() < 0.26

    run(main())
