"""Commits that workers pack are sent and become durable in LSN order, whenever the workers finish."""

import asyncio
import random
from contextlib import AsyncExitStack

import pytest
import uvloop

from runtime.rpc.socket_transport import SocketTransport
from runtime.system.worker_threads import WorkerThreads
from tests.harness import tls_peers
from tests.harness.held_workers import HeldWorkers
from tests.harness.small_storage import SmallStorage
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import GROUP, commit, in_world, page, soon
from volume.errors import Internal
from volume_client.volume import Volume, VolumeSettings
from volume_client.writing import commit_framing

pytestmark = pytest.mark.skipif(not commit_framing.frame_pages, reason="no C extension")


async def _open(world):
    workers, (control, _) = HeldWorkers(), world.control_of("w1")
    volume = await Volume.open(control, SimClock(), world.rng, VolumeSettings("az1", workers=workers))
    await world.commit(volume)
    return volume, workers


def _large(text):
    return dict.fromkeys(range(1, 257), page(text))


def test_no_commit_overtakes_one_that_is_being_packed():
    async def scene(world):
        volume, workers = await _open(world)
        before = volume.vdl, volume.traffic()
        assert volume.fast_log.grant({GROUP})
        volume.commit(_large("first"))
        assert not volume.fast_log.grant({GROUP})
        volume.commit(_large("second"))
        last = volume.commit({1: page("small")})
        assert volume.commit({}) == last
        await workers.finish(1)
        await asyncio.sleep(1)
        assert (volume.vdl, volume.traffic()) == before
        await workers.finish(0)
        await volume.durable(last)
        await volume.close()
        volume = await world.open("w2")
        assert await volume.read([1, 2]) == [page("small"), page("second")]
        await volume.close()

    in_world(scene)


def test_bulk_writes_wait_for_the_workers_but_not_for_storage():
    async def scene(world):
        volume, workers = await _open(world)
        world.cut("w1", *"abcdef")
        volume.commit(_large("first"))
        room = asyncio.create_task(volume.room())
        await asyncio.sleep(1)
        assert not room.done()
        await workers.finish(0)
        await soon(room.done)
        await room
        await volume.close()

    in_world(scene)


def test_an_error_in_a_worker_fails_the_volume():
    async def scene(world):
        volume, workers = await _open(world)
        before = volume.traffic()
        volume.commit(_large("first"))
        volume.commit(_large("second"))
        last = commit(volume)
        await workers.until_held(1)
        workers.held[0].set_exception(MemoryError())
        await workers.finish(1)
        with pytest.raises(Internal, match="MemoryError"):
            await volume.durable(last)
        assert volume.traffic() == before
        await volume.close()

    in_world(scene)


@pytest.mark.long
def test_real_threads_store_every_page_over_tls(tmp_path):
    async def scene():
        rng, expected = random.Random(1), {}
        storage = SmallStorage(sockets=SocketTransport(tls_peers.World(tmp_path, None).machine("m1")))
        await storage.start()
        async with AsyncExitStack() as stack:
            stack.push_async_callback(storage.stop)
            volume = await storage.open(workers=WorkerThreads(4))
            for count in [256, 1, 100, 256, 3] * 4:
                pages = {number: rng.randbytes(2048) * 2 for number in rng.sample(range(1, 600), count)}
                await volume.room()
                volume.commit(pages)
                expected |= pages
            await volume.durable(volume.last_lsn)
            await volume.close()
            volume = await storage.open()
            stack.push_async_callback(volume.close)
            assert await volume.read(list(expected)) == list(expected.values())

    uvloop.run(scene())
