"""The limit on the requests in flight to one storage node."""

import asyncio
import random

from clients.storage import STORAGE
from control_plane.probes.request_queues import IN_FLIGHT_MAX, RequestQueues
from proto import storage_pb2 as pb
from runtime.rpc.transport import Handlers
from tests.simulation.process import Process
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from volume.errors import VolumeError
from volume.limits import CALL_TIMEOUT_S


class SerialNode:
    """A server that creates one segment at a time, and a client of it."""

    def __init__(self, each_s: float) -> None:
        self.each_s = each_s
        self.volumes: list[int] = []
        self._lock = asyncio.Lock()
        network = Network(random.Random(1))
        self.queues = RequestQueues(network.host("control", Process("control")))
        method = STORAGE.method(pb.CreateSegmentRequest)
        network.host("n", Process("n")).handlers = Handlers({method: self._create})

    async def _create(self, request: bytes) -> bytes:
        self.volumes.append(pb.CreateSegmentRequest.FromString(request).volume)
        async with self._lock:
            await asyncio.sleep(self.each_s)
        return b""

    async def ask(self, volumes: list[int]) -> list[bool]:
        asked = (
            self.queues.ask("n:1", it, pb.CreateSegmentRequest(volume=it), pb.CreateSegmentReply)
            for it in volumes
        )
        return [
            not isinstance(it, VolumeError) for it in await asyncio.gather(*asked, return_exceptions=True)
        ]


def test_a_long_queue_misses_no_deadline_and_delays_no_other_volume() -> None:
    async def main() -> None:
        node = SerialNode(CALL_TIMEOUT_S / 50)
        assert all(await node.ask([1] * 200 + [2]))
        assert node.volumes.index(2) <= IN_FLIGHT_MAX
        assert not node.queues._queues

    run(main())


def test_a_silent_node_fails_the_whole_queue_but_not_later_requests() -> None:
    async def main() -> None:
        node = SerialNode(CALL_TIMEOUT_S + 1)
        asyncio.get_running_loop().call_later(1, setattr, node, "each_s", 0)
        assert not any(await node.ask([1] * 200))
        assert len(node.volumes) == IN_FLIGHT_MAX
        assert all(await node.ask([1]))

    run(main())
