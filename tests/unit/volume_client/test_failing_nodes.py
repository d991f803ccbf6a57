"""How an instance handles storage nodes that are down, reject requests, or send invalid responses."""

import asyncio
import gc
import random

import pytest

from runtime.rpc.transport import Handlers, Stream
from storage_node.rpc.server import StorageService
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from tests.unit.volume.quorum_model import quorum_set as members_of
from tests.unit.volume_client.volume_world import GROUP, ONE, VOLUME, World, in_world, page
from volume.errors import LsnCollected, PeerUnavailable, StaleEpoch
from volume.ids import Epoch, Lsn, PageNumber
from volume.limits import MIB
from volume_client.quorum_round import QuorumRound
from volume_client.reading.node_stream import NodeStream
from volume_client.reading.read_plan import GroupRead
from volume_client.view import ReadSnapshot
from volume_client.volume import Volume


async def _view(world: World, volume: Volume) -> ReadSnapshot:
    control, _ = world.control_of("r")
    return await ReadSnapshot.open(control, SimClock(), world.rng, volume.read_point(), "az2", 64 * MIB)


def test_a_node_that_is_gone_is_asked_last() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        seen = await _view(world, volume)
        await world.nodes.pop("c").stop()
        world.network.kill("c")
        for number in range(1, 30):
            await seen.read([PageNumber(number)])
        order = seen._chooser._order(GroupRead(GROUP, [ONE], seen.at.lsn, seen.at.group_ends[GROUP]))
        assert order[-1].member.node == "c"
        await seen.close()
        await volume.close()

    in_world(scenario)


def test_a_node_with_invalid_responses_does_not_stop_the_writer() -> None:
    async def answer_nonsense(stream: Stream) -> None:
        await stream.receive()
        await stream.send(b"\xff")

    async def scenario(world: World) -> None:
        volume = await world.open("w")
        real = StorageService(world.nodes["a"]).handlers()
        world.network.kill("a")
        stream = {**real.stream, "/sixfold.storage.Storage/AppendLog": answer_nonsense}
        await world.network.host("a", Process("a")).serve("a:1", Handlers(real.unary, stream))
        await asyncio.sleep(3)
        await world.commit(volume)
        await volume.close()

    in_world(scenario)


def test_a_read_snapshot_whose_pages_are_gone_says_so_while_the_control_plane_is_unreachable() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await volume.durable(volume.commit({ONE: page("then")}))
        seen = await _view(world, volume)
        world.network.kill("control")
        for node in world.nodes.values():
            for segment in node.host.segments.values():
                segment.layers.collect([], Lsn(seen.at.lsn + 1), frozenset())
        with pytest.raises(LsnCollected):
            async with asyncio.timeout(1):
                await seen.read([ONE])
        await seen.close()
        await volume.close()

    in_world(scenario)


def test_requests_that_wait_to_be_sent_when_their_stream_breaks_fail_quietly() -> None:
    """`run` fails if an exception was never retrieved."""

    async def main() -> None:
        reader = NodeStream(
            Network(random.Random(1)).host("r", Process("r")), VOLUME, Epoch(1), Epoch(1), "nobody:1"
        )
        requests = [GroupRead(GROUP, [ONE], Lsn(1), Lsn(1)) for _ in range(30)]
        answers = await asyncio.gather(*map(reader.read, requests), return_exceptions=True)
        assert {type(answer) for answer in answers} == {PeerUnavailable}
        await reader.close()
        del answers
        gc.collect()

    run(main())


def test_a_recovery_that_several_segments_refuse_fails_quietly() -> None:
    """`run` fails if an exception was never retrieved."""

    async def refuse(segments, on_reply) -> None:
        on_reply(segments[0], StaleEpoch("promise: a newer writer is here"))

    async def main() -> None:
        with pytest.raises(StaleEpoch):
            await QuorumRound({GROUP: members_of("a b c d e f")}, refuse, 3).run(6.0, 0.3)
        gc.collect()

    run(main())


def test_reads_by_key_are_hedged_when_nodes_are_unreachable() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await volume.durable(volume.commit({PageNumber(number): page(f"{number}") for number in (1, 2, 3)}))
        seen = await _view(world, volume)
        await seen.read([PageNumber(9)])
        world.cut("r", *"bcd")  # both nodes of the reader's zone, and one more
        found = asyncio.Queue[object]()
        for pages in range(1, 2), range(2, 3), range(3, 4):
            seen.runs.prefetch(
                [pages], keep=True, then=lambda pages=pages: found.put_nowait(seen.runs.get_run(pages))
            )
            await asyncio.sleep(0.005)
        async with asyncio.timeout(1):  # simulated, and far below the timeout of a request
            assert {await found.get() for _ in range(3)} == {page(f"{number}") for number in (1, 2, 3)}
        assert not any(seen._chooser._work.values())
        await seen.close()
        await volume.close()

    in_world(scenario)
