"""The decisions about the fast path's reads from storage, with the C loop and real storage nodes in virtual time."""

import asyncio
import itertools
import random
import stat

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.fast_path.fast_tables import FastTables
from db_instance.fast_path.native_tables import TableCalls
from db_instance.fast_path.remote_reads import RemoteReads
from db_instance.files import ROOT
from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.cache_fill import CacheFill
from db_instance.mount.read_ahead import MissedParts
from tests.harness.fuse_requests import fuse_request
from tests.simulation.instance import volume_files
from tests.simulation.process import Process
from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_io import SimIo
from tests.simulation.sim_reads import SimDevice, SimReads, serve_table
from tests.unit.volume_client.volume_world import in_world, page
from volume.limits import MIB
from volume_client.local.cache import LocalCache


class _Writer:
    """A writer with cold caches and one table, in which each block holds its number."""

    async def open(self, world, blocks=256):
        files = volume_files(await world.open("loader"), SimClock(), FILE_NAMES)
        await files.open(0, 0)
        folder = await files.call(files.tree.names.create, ROOT, b"base", stat.S_IFDIR, 0, 0)
        self.ino = await files.call(files.tree.names.create, folder, b"1", stat.S_IFREG, 0, 0)
        await files.call(files.tree.write, self.ino, 0, _content(0, blocks))
        await files.flush()
        await files.volume.close()
        self.volume = await world.open("w", cache_bytes=100 * PAGE)
        self.local = LocalCache(SimCacheFiles(random.Random(1), fault_rate=0), 64 * MIB)
        self.volume.use(self.local)
        await until_checked(self.local)
        self.files = files = volume_files(self.volume, SimClock(), FILE_NAMES)
        for parent, name in (ROOT, b"base"), (folder, b"1"):
            await files.call(
                files.tree.note_name, parent, name, await files.call(files.tree.names.lookup, parent, name)
            )
        await files.read(self.ino, 0, 1)
        self._answers, fast = asyncio.Queue(), FastTables(files)
        self._io = SimIo(Process("w"), SimClock())
        device = SimDevice(self._io, self._answers.put_nowait)
        threads = SimReads(self._io, device, lambda: self.remote.book())
        self.remote = RemoteReads(files, threads, lambda _: self._answers.put_nowait(None), len)
        self._tables = TableCalls(
            device.fd,
            -1,
            fast.grant,
            lambda *report: fast.book(*report[:-1]),
            threads.capsule,
            self.remote.route,
        )
        return self

    @property
    def connections(self):
        return sorted(self.remote._connections.by_address)

    async def connect(self):
        for block in range(200, 224, 2):
            await self.read(block, 1)
        await asyncio.sleep(0.2)
        assert self.connections == ["a:1", "b:1"]
        self.files.remote_reads = 0

    async def read(self, block, count):
        body = protocol.READ.pack(0, block * PAGE, count * PAGE)
        is_served = serve_table(
            self._io, self._tables, fuse_request(protocol.Operation.READ, 1, self.ino, body)
        )
        if is_served and (answer := await self._answers.get()):
            return answer[protocol.ANSWER_HEADER_BYTES :]
        return await self.files.read(self.ino, block * PAGE, count * PAGE)

    def pages(self, block, count):
        (run,) = self.files.tree.runs_in(self.ino, block * PAGE, count * PAGE)
        return run


def _content(block, count):
    return b"".join(page(str(each)) for each in range(block, block + count))


def _with_writer(scenario, **how):
    async def work(world):
        world.network.faults.latency_s = (0.0001, 0.0001)
        writer = await _Writer().open(world, **how)
        await scenario(world, writer)
        writer.remote.close()
        await writer.volume.close()

    in_world(work)


def test_connections_exist_only_while_misses_are_frequent():
    async def scenario(world, writer):
        for block in range(10, 30, 2):
            await writer.read(block, 1)
            await asyncio.sleep(1)
            assert not writer.connections
        await writer.connect()
        await asyncio.sleep(5)
        assert not writer.connections

    _with_writer(scenario)


@pytest.mark.parametrize("count", [2, 32])
def test_fetched_pages_are_counted_and_enter_both_caches(count):
    async def scenario(world, writer):
        await writer.connect()
        pages_read, misses = writer.volume.traffic()[0], writer.local.misses
        assert await writer.read(10, count) == _content(10, count)
        await asyncio.sleep(0.1)
        assert writer.files.remote_reads == 1
        assert writer.volume.traffic()[0] - pages_read == writer.local.misses - misses == count
        assert writer.local.has(writer.pages(10, count))
        assert writer.volume.runs.get_run(writer.pages(10, count)) == _content(10, count)

    _with_writer(scenario)


@pytest.mark.parametrize("count", [2, 32])
@pytest.mark.parametrize("is_emptied", [False, True])
def test_fetched_pages_enter_the_cache_while_others_are_emptied(count, is_emptied):
    async def scenario(world, writer):
        await writer.connect()
        assert await writer.read(10, count) == _content(10, count)
        writer.volume.empty(emptied := writer.pages(11 if is_emptied else 100, 1))
        await writer.volume.durable(writer.volume.last_lsn)
        assert not writer.files.remote_reads, "the report came too early"
        await asyncio.sleep(0.1)
        assert writer.volume.get(emptied[0]) is None
        assert (writer.volume.get(writer.pages(10, 1)[0]) is None) == is_emptied

    _with_writer(scenario)


def test_the_pages_of_a_large_read_are_not_fetched_again():
    async def scenario(world, writer):
        await writer.connect()
        pages_read = writer.volume.traffic()[0]
        writer.volume.runs.local = None
        for block, count in (10, 32), (20, 2):
            assert await writer.read(block, count) == _content(block, count)
            writer.remote.book()
        assert writer.volume.traffic()[0] - pages_read == 32

    _with_writer(scenario)


@pytest.mark.parametrize(("count", "is_evicted"), list(itertools.product([2, 32], [False, True])))
def test_a_page_that_changes_before_the_report_is_not_cached(count, is_evicted):
    async def scenario(world, writer):
        await writer.connect()
        await writer.read(10, count)
        volume, changed = writer.volume, writer.pages(11, 1)
        await volume.durable(volume.commit({changed.start: page("new")}))
        if is_evicted:
            await volume.read(writer.pages(60, 120))
            assert volume.get(changed.start) is None
        assert not writer.files.remote_reads
        writer.remote.book()
        assert writer.files.remote_reads == 1 and not writer.local.has(changed)
        assert volume.runs.get_run(changed) == (None if is_evicted else page("new"))

    _with_writer(scenario)


@pytest.mark.parametrize("count", [2, 64])
def test_a_frozen_node_delays_one_read_briefly(count):
    async def scenario(world, writer):
        await writer.connect()
        world.cut("w", "a")
        async with asyncio.timeout(0.03):  # simulated
            assert await writer.read(10, count) == _content(10, count)
        for block in range(100, 120, 4):
            await asyncio.sleep(0.2)
            async with asyncio.timeout(0.005):
                assert await writer.read(block, 2) == _content(block, 2)
        assert writer.files.returned_reads == 1 and writer.files.remote_reads >= 4

    _with_writer(scenario)


def test_a_route_leaves_out_a_node_as_soon_as_it_is_behind():
    async def scenario(world, writer):
        def nodes():
            names = {each: address[0] for address, each in writer.remote._connections.by_address.items()}
            return sorted(
                {names[each] for each in writer.remote.route(writer.volume.runs.storage, 1).connections}
            )

        await writer.connect()
        world.cut("w", "a")
        await writer.volume.durable(writer.volume.commit({writer.pages(11, 1).start: page("new")}))
        assert nodes() == ["a", "b"]
        writer.volume.runs.cache.close()
        assert nodes() == ["b"]

    _with_writer(scenario)


@pytest.mark.parametrize(("idle_cores", "parts"), [(0, 1), (1, 6)])
def test_idle_cpu_speeds_up_the_fill_of_the_local_cache(idle_cores, parts):
    async def scenario(world, writer):
        fill = CacheFill(writer.files, MissedParts(), lambda: idle_cores * asyncio.get_running_loop().time())
        fill.on_misses([(writer.ino, offset, PAGE) for offset in range(0, 6 * MIB, MIB // 2)])
        await asyncio.sleep(0.11)  # five steps
        assert writer.local.size_bytes // MIB == parts
        await asyncio.sleep(0.5)
        assert writer.local.size_bytes // MIB == 6

    _with_writer(scenario, blocks=6 * 256)


def test_the_fill_wakes_a_busy_instance_once_for_each_part():
    async def scenario(world, writer):
        wakes = []
        fill = CacheFill(writer.files, MissedParts(), lambda: wakes.append(None) or 0.0)
        fill.on_misses([(writer.ino, offset, PAGE) for offset in range(0, 4 * MIB, MIB // 2)])
        await asyncio.sleep(1)
        assert (writer.local.size_bytes // MIB, len(wakes)) == (4, 2 + 4)  # two measure the first step

    _with_writer(scenario, blocks=4 * 256)


def test_filled_parts_are_preloaded_and_scanned_ones_are_not():
    async def scenario(world, writer):
        writer.files.prefetch(writer.ino, 0, MIB, keep=True)
        writer.files.fill_local_cache(writer.ino, MIB, MIB)
        await asyncio.sleep(1)
        assert writer.local._files.preloaded == [(writer.pages(256, 256).start * PAGE, MIB)]

    _with_writer(scenario, blocks=2 * 256)
