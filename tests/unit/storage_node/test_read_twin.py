"""A read thread in C and its twin serve the same requests from a view, with the pages of the model."""

import io
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from native import core, has
from proto import storage_pb2 as pb
from runtime.rpc.link import Link
from runtime.rpc.stream_format import HEAD, MESSAGE
from storage_node.budget import DEFAULT_BUDGET, NodeBudget
from storage_node.layers import compressed_file, delta_writing, layer_file
from storage_node.log import native_log
from storage_node.native_reads import NativeReads
from storage_node.rpc.read_stream import Declined
from storage_node.rpc.read_thread import ServerSettings, Turn
from storage_node.segment.memory_table import MemoryTable
from storage_node.store import read_views
from storage_node.store.read_views import ReadView, ReadViews
from tests.simulation.read_twin import ReadTwin
from tests.unit.storage_node.random_segment import RandomSegment, pages_in, versions_in

pytestmark = pytest.mark.skipif(not has(), reason="no C extensions")


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layer_file, "_BLOCK_BYTES", 136)
    monkeypatch.setattr(layer_file, "_ENTRIES_MAX", 4)
    monkeypatch.setattr(compressed_file, "_CHUNK_BYTES", 300)
    monkeypatch.setattr(delta_writing, "_LONG_CHAIN", 3)
    monkeypatch.setattr(native_log, "native", None)


class Both:
    """A ViewTable that passes each view to C and to the twin, and a client of both."""

    layers_max = 100

    def __init__(
        self, near: socket.socket, far: socket.socket, always_readable: int, budget: NodeBudget
    ) -> None:
        self._tables = in_c, self._twin = NativeReads(budget), ReadTwin()
        self.views, self._near, self._turn = ReadViews(self), near, Turn(b"", (), always_readable, True)
        settings = ServerSettings(Link(far.fileno()), in_c.table, 3600, 3600, gap_bytes=100, read_bytes=500)
        self._server = core.new_server(settings)

    def share_layer(self, reader) -> list:
        return [table.share_layer(reader) for table in self._tables]

    def share_log(self, frames: list[bytes]) -> list:
        return [table.share_log(frames) for table in self._tables]

    def index_log(self, logs: list) -> bool:
        return all(table.index_log(logs[at]) for at, table in enumerate(self._tables))

    def publish(self, view: ReadView) -> list:
        return [
            table.publish(view._replace(log=view.log[at], layers=tuple(each[at] for each in view.layers)))
            for at, table in enumerate(self._tables)
        ]

    def withdraw(self, handles: list) -> None:
        for at, table in enumerate(self._tables):
            table.withdraw(handles[at])

    def take_extra_reads(self, handles: list) -> int:
        return 0

    def take_page_count(self, handles: list) -> int:
        return self._tables[0].take_page_count(handles[0])

    def in_c(self, data: bytes) -> bytes | Declined:
        self._near.sendall(HEAD.pack(len(data), MESSAGE) + data)
        assert core.serve_reads(self._server, self._turn) == []  # it receives the request, and is woken
        declined = core.serve_reads(self._server, self._turn)
        return (
            Declined(*declined[0]) if declined else self._near.recv(1 << 20, socket.MSG_DONTWAIT)[HEAD.size :]
        )

    def in_twin(self, data: bytes) -> bytes | Declined:
        held = self._twin.hold_view(data)
        return held if isinstance(held, Declined) else self._twin.answer(data, held)

    def compare(self, request: pb.ReadPagesRequest) -> list[bytes] | Declined:
        found, expected = self.in_c(data := request.SerializeToString()), self.in_twin(data)
        if isinstance(found, Declined) or isinstance(expected, Declined):
            assert found == expected
            return found
        assert versions_in(found, request) == versions_in(expected, request)
        return pages_in(found, request)


@asynccontextmanager
async def _served(
    folder: Path, seed: int = 0, budget: NodeBudget = DEFAULT_BUDGET
) -> AsyncIterator[tuple[RandomSegment, Both]]:
    near, far = socket.socketpair()
    with near, far, io.FileIO(os.eventfd(1)) as always_readable:
        async with RandomSegment(folder, seed, is_encrypted=seed % 2 == 1) as segment:
            yield segment, Both(near, far, always_readable.fileno(), budget)


@pytest.mark.seeds(4)
async def test_both_give_the_pages_of_the_model_while_the_segment_changes(seed: int, tmp_path: Path) -> None:
    async with _served(tmp_path, seed) as (segment, both):
        for _ in range(10):
            await segment.change()
            segment.evict_from_page_cache()
            for _ in range(10):
                if isinstance(found := both.compare(request := segment.random_request()), Declined):
                    assert found.lacks_view and both.views.publish_for(segment.store, request)
                    found = both.compare(request)
                assert found == segment.expected(request)


async def test_records_may_be_in_memory_and_in_a_layer(tmp_path: Path) -> None:
    async with _served(tmp_path) as (segment, both):
        for page in 1, 1, 2, 1, 2, 1, 3:
            segment.append([segment.log.write(page)])
        frames = segment.store.memory.frames
        await segment.store.flush()
        for first in range(len(frames)):
            segment.store.memory = MemoryTable(frames[first:])
            await segment.store.save()
            assert both.views.publish_for(segment.store, request := segment.request())
            assert both.compare(request) == segment.expected(request)


async def test_a_filter_that_is_built_in_several_steps_has_every_page(tmp_path: Path) -> None:
    async with _served(tmp_path) as (segment, both):
        segment.append([segment.log.write(page) for page in range(100, 550, 3)])
        await segment.store.flush()
        assert both.views.publish_for(segment.store, segment.request())
        for page in range(550, 100, -9):
            request = segment.request(page=[page - 1, page])
            assert both.compare(request) == segment.expected(request)


async def test_a_filter_spares_the_index_of_a_delta_without_the_page(tmp_path: Path) -> None:
    async with _served(tmp_path) as (segment, both):
        segment.append([segment.log.write(page) for page in (1, 4)])
        await segment.store.flush()
        absent, present = (segment.request(page=pages) for pages in ([2, 3], [3, 4]))
        assert both.views.publish_for(segment.store, absent)
        assert both.compare(absent) == segment.expected(absent)
        segment.layer_files()[-1].write_bytes(b"")
        assert pages_in(both.in_c(absent.SerializeToString()), absent) == segment.expected(absent)
        assert isinstance(both.in_c(present.SerializeToString()), Declined)


@pytest.mark.parametrize("budget", [DEFAULT_BUDGET, NodeBudget(index_block_bytes=135)])
async def test_an_index_block_is_cached_only_within_the_budget(budget: NodeBudget, tmp_path: Path) -> None:
    async with _served(tmp_path, budget=budget) as (segment, both):
        (info,), (path,) = segment.store.layers.layers, segment.layer_files()
        reader = segment.store.layers.reader(info.name)
        assert both.views.publish_for(segment.store, request := segment.request(page=[reader.first_page]))
        assert both.compare(request) == segment.expected(request)
        os.truncate(path, reader.index_offset)
        assert isinstance(both.in_c(request.SerializeToString()), bytes) == (budget is DEFAULT_BUDGET)


async def test_a_segment_that_is_read_releases_the_layers_of_its_history(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(read_views, "_TICK_S", 3600.0)
    async with _served(tmp_path) as (segment, both):

        def shared_after(ticks: int, *requests: pb.ReadPagesRequest) -> int:
            for _ in range(ticks):
                for request in requests:
                    assert both.views.publish_for(segment.store, request)
                    assert both.compare(request) == segment.expected(request)
                both.views._tick()
            return len(segment.open_layer_files()) - len(segment.layer_files())

        await segment.flush()
        snapshot = segment.request(epoch=0)
        assert shared_after(1, snapshot) == 2
        await segment.compact()
        assert shared_after(read_views._UNUSED_TICKS + 1, segment.request(), snapshot) == 3
        await segment.store.save()  # withdraws the views
        assert shared_after(read_views._UNUSED_TICKS - 1, segment.request()) == 3
        assert shared_after(1, segment.request()) == 1
        assert shared_after(1, snapshot) == 3


async def test_both_decline_what_is_outside_the_view_or_unusual(tmp_path: Path) -> None:
    async with _served(tmp_path) as (segment, both):
        await segment.truncate()
        await segment.collect()
        assert both.views.publish_for(segment.store, segment.request())
        end = segment.log.end
        outside = {
            "volume": 7 + 1024,
            "group": 1024,
            "epoch": 1,
            "timeline_epoch": 3,
            "required_scl": end + 1,
        }
        for name, value in [*outside.items(), ("read_lsn", end - 1), ("read_lsn", 2**63)]:
            assert both.compare(segment.request(**{name: value})).lacks_view, name
        for pages in [], [0], [2, 1], [1, 1], range(1, 258):
            assert not both.compare(segment.request(page=pages)).lacks_view
        assert not both.compare(segment.request(takes_blocks=False)).lacks_view
        snapshot = segment.request(epoch=0, timeline_epoch=1, page=[1, 2**32 - 1])
        assert both.compare(snapshot) == segment.expected(snapshot)


async def test_a_damaged_request_is_declined_or_served_as_by_the_twin(tmp_path: Path) -> None:
    async with _served(tmp_path) as (segment, both):
        assert both.views.publish_for(segment.store, segment.request())
        sound = segment.request(page=[1, 2, 300]).SerializeToString()
        for at, byte in enumerate(sound):
            for data in (
                sound[:at],
                *(sound[:at] + bytes([byte ^ 1 << bit]) + sound[at + 1 :] for bit in range(8)),
            ):
                if isinstance(reply := both.in_c(data), bytes):
                    request = pb.ReadPagesRequest.FromString(data)
                    assert versions_in(reply, request) == versions_in(both.in_twin(data), request)


@pytest.mark.seeds(4)
async def test_damage_in_a_layer_never_reaches_a_reply(seed: int, tmp_path: Path) -> None:
    async with _served(tmp_path, seed) as (segment, both):
        for change in segment.compact, segment.flush, segment.flush, segment.compress:
            await change()
        declined = 0
        for _ in range(40):
            stored = bytearray(sound := (path := segment.rng.choice(segment.layer_files())).read_bytes())
            stored[segment.rng.randrange(len(stored))] ^= 1 << segment.rng.randrange(8)
            path.write_bytes(stored)
            for request in segment.request(), segment.random_request(), segment.random_request():
                assert both.views.publish_for(segment.store, request)
                reply = both.in_c(request.SerializeToString())
                declined += isinstance(reply, Declined)
                assert isinstance(reply, Declined) or pages_in(reply, request) == segment.expected(request)
            path.write_bytes(sound)
            both.views._on_change(segment.store, is_final=True)  # drops the cached index blocks
        assert declined
