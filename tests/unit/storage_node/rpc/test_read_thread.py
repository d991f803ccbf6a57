"""A node's read threads on real sockets and files: they follow every change of a segment, and release what they hold."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import uvloop

from native import has
from proto import storage_pb2 as pb
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Stream
from runtime.system.disk_load import DiskUse
from runtime.tls.directory import Policy, write_policy
from storage_node.layers import layer_file
from storage_node.layers.layer_file import LayerReader
from storage_node.metrics import registry_of
from storage_node.native_reads import NativeReads
from storage_node.rpc import read_stream, read_thread
from storage_node.rpc.server import StorageService
from storage_node.store import layer_changes, read_views
from tests.harness.tls_peers import World
from tests.harness.waiting import wait_until_async
from tests.unit.storage_node.log_model import GROUP, VOLUME
from tests.unit.storage_node.random_segment import PAGES, RandomSegment, pages_in
from tests.unit.storage_node.reading import reach_of
from tests.unit.storage_node.single_store import copy_layers
from volume.disk_state import DiskState
from volume.errors import PeerUnavailable
from volume.page import pack_page
from volume.redo_record import FLAG_WHOLE_PAGE

pytestmark = pytest.mark.skipif(not has(), reason="no C extensions")

also_secure = pytest.mark.parametrize("node", ["plain", "secure"], indirect=True)


class Node(RandomSegment):
    """A random segment behind a server with read threads, and a client."""

    async def serve(self, world: World, *, with_tls: bool) -> None:
        self.threads, self._earlier_threads = NativeReads(), set(threading.enumerate())
        self.tls, client_tls = (world.machine(name) if with_tls else None for name in ("server", "client"))
        handlers = StorageService(self.node, self.threads).handlers()
        self.server = await SocketTransport(self.tls).serve("127.0.0.1:0", handlers)
        world.stack.push_async_callback(self.server.stop)
        self._client, self._stack = world.client(client_tls), world.stack
        self.stream = self.connect()
        # A test may block the event loop for longer than a connection attempt lasts.
        await wait_until_async(lambda: self.stream.has_room)

    def connect(self) -> Stream:
        stream = self._client.open_stream(self.server.address, "/sixfold.storage.Storage/ReadPages")
        self._stack.callback(stream.cancel)
        return stream

    @property
    def thread_count(self) -> int:
        return sum(each.name == "reads" for each in set(threading.enumerate()) - self._earlier_threads)

    async def ask(self, requests: list[pb.ReadPagesRequest], stream: Stream | None = None) -> list[bytes]:
        stream = stream or self.stream
        for request in requests:
            await stream.send(request.SerializeToString())
        return sorted(
            [await stream.receive() for _ in requests], key=lambda it: pb.ReadPagesReply.FromString(it).id
        )

    async def is_served_by_thread(self, stream: Stream | None = None) -> bool:
        """Read all pages, and check them."""
        request, before = self.request(), self.threads.pages_served()
        assert pages_in(*await self.ask([request], stream), request) == self.expected(request)
        return self.threads.pages_served() > before

    async def error_of(self, request: pb.ReadPagesRequest) -> str:
        return pb.ReadPagesReply.FromString(*await self.ask([request])).error.partition(":")[0]


@asynccontextmanager
async def _served(tmp_path: Path, *, is_secure: bool) -> AsyncIterator[Node]:
    async with Node(tmp_path / "n", 1, is_encrypted=is_secure) as node, AsyncExitStack() as stack:
        await node.serve(World(tmp_path, stack), with_tls=is_secure)
        yield node
    await wait_until_async(lambda: not node.thread_count and not node.open_layer_files())


@pytest.fixture
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    async with _served(tmp_path, is_secure=getattr(request, "param", "") == "secure") as node:
        yield node


@pytest.mark.parametrize("is_secure", [False, True])
def test_several_threads_read_while_the_segment_changes(is_secure: bool, tmp_path: Path) -> None:
    async def main() -> None:
        async with _served(tmp_path, is_secure=is_secure) as node:
            await _read_during_changes(node)

    uvloop.run(main())


@also_secure
async def test_a_thread_sends_a_dense_reply_only_if_asked(node: Node) -> None:
    await node.flush()
    requests = [node.request(id=1), node.request(id=2, wants_dense=True)]
    replies = await node.ask(requests)
    assert [bool(pb.ReadPagesReply.FromString(each).dense) for each in replies] == [False, True]
    assert list(map(pages_in, replies, requests)) == list(map(node.expected, requests))
    assert node.threads.pages_served() == 2 * len(PAGES)


async def _read_during_changes(node: Node) -> None:
    streams = [node.connect() for _ in range(3)]
    for change in node.flush, node.write, node.compress, node.truncate, node.compact, node.write, node.flush:
        requests = [node.random_request(id=id, epoch=0) for id in range(1, 25)]
        expected = list(map(node.expected, requests))
        *answers, _ = await asyncio.gather(*(node.ask(requests, stream) for stream in streams), change())
        assert all(list(map(pages_in, replies, requests)) == expected for replies in answers)
    assert node.thread_count == 3 and node.threads.pages_served()


@also_secure
async def test_large_replies_of_the_thread_and_of_the_event_loop_share_the_stream(node: Node) -> None:
    pages = {page: node.rng.randbytes(4096) for page in range(100, 356)}
    for page, content in pages.items():
        node.log.lsn += 1
        node.append([node.log._record(page, 0, content, pack_page(content), False, FLAG_WHOLE_PAGE)])
    await node.store.flush()
    requests = [node.request(id=id, page=list(pages), takes_blocks=id % 4 == 1) for id in range(1, 7)]
    assert list(map(pages_in, await node.ask(requests), requests)) == [list(pages.values())] * 6
    assert node.threads.pages_served() == 2 * len(pages)


@pytest.mark.parametrize("declined_max", [3, 1024])
async def test_a_burst_of_declined_requests_is_answered(node: Node, declined_max: int, monkeypatch) -> None:
    monkeypatch.setattr(read_thread, "_DECLINED_MAX", declined_max)
    assert await node.is_served_by_thread()
    await node.write()
    requests = [node.request(id=id, page=[1], takes_blocks=id % 100 != 0) for id in range(1, 300)]
    assert list(map(pages_in, await node.ask(requests), requests)) == [node.expected(requests[0])] * 299


async def test_a_promise_fences_the_old_writer_at_once(node: Node) -> None:
    assert await node.is_served_by_thread()
    await node.store.promise(2)
    assert await node.error_of(node.request()) == "StaleEpoch"
    assert await node.error_of(node.request(epoch=0)) == ""
    assert await node.error_of(node.request()) == "StaleEpoch"
    assert await node.error_of(node.request(epoch=2, timeline_epoch=2)) == "StaleTimeline"


async def test_annulled_log_is_not_served(node: Node) -> None:
    await node.write()
    assert await node.is_served_by_thread()
    before = node.request(epoch=0)
    node.log.truncate(node.log.lsn - 5)
    await node.store.install(node.log.timeline, 0)
    assert await node.error_of(before) == "NotYetComplete"
    assert await node.is_served_by_thread()


async def test_collected_layers_are_closed_and_not_served(node: Node) -> None:
    before = node.request()
    assert await node.is_served_by_thread()
    await node.collect()
    assert await node.error_of(before) == "LsnCollected"
    assert not [path for path in node.open_layer_files() if "(deleted)" in path]
    assert await node.is_served_by_thread()


async def test_a_dropped_segment_is_closed_and_not_served(node: Node) -> None:
    assert await node.is_served_by_thread()
    await node.node.drop_segment(VOLUME, GROUP, 99)
    assert await node.error_of(node.request()) == "UnknownSegment"
    assert not node.open_layer_files()


@also_secure
async def test_a_corrupt_layer_fails_the_segment_until_it_is_repaired(node: Node) -> None:
    assert await node.is_served_by_thread()
    (path,), copied = node.layer_files(), await copy_layers(node.store, node.store.disk, node.store)
    path.write_bytes(bytes(byte ^ (at == 120) for at, byte in enumerate(path.read_bytes())))
    assert await node.error_of(node.request()) == "CorruptPage"
    assert await node.error_of(node.request(page=[1000])) == "SegmentFailed"
    assert await layer_changes.repair(node.store, copied, reach_of(node.store))
    assert await node.is_served_by_thread()


async def test_metrics_and_compaction_learn_of_the_reads(node: Node) -> None:
    await node.compress()
    (info,) = node.store.layers.layers
    (compressed := node.store.layers.reader(info.name).content).expanded_bytes = 0
    assert await node.is_served_by_thread()
    for name in "pages_read", "thread_pages_read":
        assert registry_of(node.node).get_sample_value(f"sixfold_{name}_total") == len(PAGES)
    await node.store.save()
    assert node.store.planner.layer_lookups == len(PAGES) and compressed.expanded_bytes


async def test_views_exist_only_while_they_are_used(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(read_views, "_TICK_S", 0.01)
    monkeypatch.setattr(read_views, "_UNUSED_TICKS", 10**9)
    assert len(node.open_layer_files()) == 1
    assert await node.is_served_by_thread() and len(node.open_layer_files()) == 2
    monkeypatch.setattr(read_views, "_UNUSED_TICKS", 2)
    await wait_until_async(lambda: len(node.open_layer_files()) == 1)


async def test_the_event_loop_serves_what_exceeds_the_limits(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(read_stream, "_THREADS_MAX", 1)
    monkeypatch.setattr(read_stream, "_RETRY_S", 0.0)
    node.threads.layers_max, second = 1, node.connect()
    assert await node.is_served_by_thread() and not await node.is_served_by_thread(second)
    node.stream.cancel()
    await wait_until_async(lambda: node.is_served_by_thread(second))
    await node.flush()
    assert not await node.is_served_by_thread(second)
    await node.collect()
    assert await node.is_served_by_thread(second)


async def test_the_event_loop_serves_if_no_thread_can_start(node: Node, monkeypatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    await wait_until_async(lambda: node.stream.has_room)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        assert not await node.is_served_by_thread()


async def test_a_thread_pings_an_idle_client(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(read_thread, "PING_S", 0.01)
    assert await node.is_served_by_thread()
    node.stream._silent_checks = 1
    await wait_until_async(lambda: node.stream._silent_checks == 0)
    assert await node.is_served_by_thread()


async def test_a_thread_drops_a_silent_client(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(read_thread, "PING_S", 0.01)
    monkeypatch.setattr(read_thread, "PEER_TIMEOUT_S", 0.05)
    assert await node.is_served_by_thread()
    with pytest.raises(PeerUnavailable):
        await node.stream.receive()


@pytest.mark.parametrize("message", [b"\xff", bytes(20_000)], ids=["undecodable", "too large"])
async def test_a_bad_message_closes_only_its_stream(node: Node, message: bytes) -> None:
    assert await node.is_served_by_thread()
    await node.stream.send(message)
    with pytest.raises(PeerUnavailable):
        await node.stream.receive()
    assert await node.is_served_by_thread(node.connect())


@pytest.mark.parametrize("node", ["secure"], indirect=True)
async def test_a_revoked_certificate_stops_the_thread(node: Node) -> None:
    assert await node.is_served_by_thread()
    write_policy(node.tls.folder, Policy(removed=("client",)))
    node.tls._enforce_policy()
    with pytest.raises(PeerUnavailable):
        await node.stream.receive()
    await wait_until_async(lambda: not node.thread_count)


async def test_stopping_the_server_stops_its_threads(node: Node) -> None:
    assert await node.is_served_by_thread()
    await node.server.stop()
    await wait_until_async(lambda: not node.thread_count)


@also_secure
async def test_misses_on_a_saturated_disk_are_answered_while_the_segment_changes(node: Node) -> None:
    node.store.disk.use = lambda: DiskUse(DiskState.SATURATED)
    for change in node.flush, node.compress, node.compact, node.flush:
        requests = [node.random_request(id=id, epoch=0) for id in range(1, 80)]
        expected = list(map(node.expected, requests))
        assert await node.is_served_by_thread()
        node.evict_from_page_cache()
        replies, _ = await asyncio.gather(node.ask(requests), change())
        assert list(map(pages_in, replies, requests)) == expected


async def _miss_large_deltas(node: Node, count: int) -> LayerReader:
    """Flush deltas with three index blocks each, and read one page of the first from the disk. Return that delta."""
    for first in range(1000, 1000 + count):
        node.append([node.log.write(page) for page in range(first, first + 300 * count, count)])
        await node.store.flush()
    assert await node.is_served_by_thread()
    reader = node.store.layers.reader(node.store.layers.layers[count - 1].name)
    node.evict_from_page_cache()
    if reader.file.opened().is_cached(0, 1):
        pytest.skip("the directory is in memory")
    request = node.request(page=[1000 + 150 * count])
    assert pages_in(*await node.ask([request]), request) == node.expected(request)
    return reader


async def test_extra_reads_are_counted_before_the_disk_is_saturated(node: Node) -> None:
    await _miss_large_deltas(node, 3)
    await node.flush()  # withdraws the view
    assert node.store.planner.extra_reads


async def test_a_miss_loads_the_index_blocks_that_a_missing_filter_needs(node: Node) -> None:
    node.store.disk.use = lambda: DiskUse(DiskState.SATURATED)
    reader = await _miss_large_deltas(node, 3)
    size = len(reader.index_starts) * layer_file._BLOCK_BYTES
    await wait_until_async(lambda: reader.file.opened().is_cached(reader.index_offset, size))
