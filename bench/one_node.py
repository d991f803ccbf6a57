"""One real storage node in its own process, and a writer that loads it as PostgreSQL does.

The writer's pages look like those of pgbench: a table of accounts, and WAL that overwrites older WAL.
"""

import asyncio
import os
import random
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.errors import BenchFailed
from clients.storage import STORAGE, StorageClient
from proto import storage_pb2
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers, Stream
from storage_node.layers.layer_file import LAYER_FORMAT
from volume.errors import PeerUnavailable
from volume.frame import encode_frame
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, PageNumber, VolumeId
from volume.limits import FRAME_BYTES_MAX, PAGE_SIZE_BYTES
from volume.page import checksum, pack_change, pack_page
from volume.quorum import COPIES
from volume.quorum_set import Member
from volume.redo_record import COMMIT_STAMP, FLAG_CPL, FLAG_WHOLE_PAGE, HEADER
from volume.timeline import Timeline
from volume_client.reading.node_stream import NodeStream
from volume_client.reading.read_plan import GroupRead
from volume_client.segment_calls import SegmentCalls

VOLUME: Final = VolumeId(1)
GROUP: Final = GroupId(0)
EPOCH: Final = Epoch(1)
NO_HISTORY: Final = (1 << 63) - 1
_STARTED_S_MAX: Final = 60.0
_REPOSITORY: Final = Path(__file__).parents[1]


class NodeProcess:
    """The process of the node `n`. The writer simulates its five peers."""

    def __init__(self, process: subprocess.Popen[bytes], address: str) -> None:
        self.pid = process.pid
        self.address = address
        self._cpu_clock = (~process.pid << 3) | 2  # as the C library's clock_getcpuclockid computes it

    def cpu_s(self) -> float:
        """Return the CPU time that all threads of the process have used."""
        return time.clock_gettime(self._cpu_clock)


@contextmanager
def node_process(folder: Path) -> Iterator[NodeProcess]:
    address = f"127.0.0.1:{_free_port()}"
    command = [sys.executable, "-m", "storage_node", "--id", "n", "--az", "az1", "--dir", str(folder)]
    command += ["--listen", address, "--metrics", f"127.0.0.1:{_free_port()}"]
    with subprocess.Popen(command, cwd=_REPOSITORY) as process:
        try:
            yield NodeProcess(process, address)
        finally:
            process.terminate()


def _free_port() -> int:
    with socket.socket() as found:
        found.bind(("127.0.0.1", 0))
        return int(found.getsockname()[1])


class Writer:
    """Commits pages to the node, one round after the other, and remembers their content."""

    def __init__(self, transport: SocketTransport, address: str) -> None:
        self.calls = SegmentCalls(transport, VOLUME, EPOCH)
        self.pages: dict[int, tuple[Lsn, bytes]] = {}
        self.lsn = LSN_ZERO
        self.vdl = LSN_ZERO
        self.holds_back_vdl = False
        """If true, the VDL does not advance, so the node does not compact new commits."""
        self.log_bytes = 0
        self._transport = transport
        self._address = address
        self._node = StorageClient(transport, address)
        self._reads = NodeStream(transport, VOLUME, EPOCH, EPOCH, address)
        self._stream: Stream | None = None

    async def open(self) -> None:
        peers = await self._transport.serve(
            "127.0.0.1:0", Handlers({STORAGE.method(storage_pb2.GossipRequest): _is_unchanged})
        )
        members = [Member(0, "n", self._address, "az1")]
        members += [Member(slot, f"peer{slot}", peers.address, "az1") for slot in range(1, COPIES)]
        told = [storage_pb2.Member(slot=m.slot, node=m.node, address=m.address, az=m.az) for m in members]
        request = storage_pb2.CreateSegmentRequest(
            volume=VOLUME,
            group=GROUP,
            slot=0,
            membership_epoch=1,
            member=told,
        )
        await self._create_segment(request)
        await self.calls.promise(members[0], GROUP, 1)
        await self.calls.install_timeline(members[0], GROUP, 1, Timeline(EPOCH), LSN_ZERO)
        window = storage_pb2.SetWindowRequest(volume=VOLUME, window_from=NO_HISTORY)
        await self._node.ask(window, storage_pb2.SetWindowReply)
        self._stream = self._node.open_stream(storage_pb2.AppendRequest)

    async def _create_segment(
        self, request: storage_pb2.CreateSegmentRequest
    ) -> storage_pb2.CreateSegmentReply:
        deadline = time.monotonic() + _STARTED_S_MAX
        while True:
            try:
                return await self._node.ask(request, storage_pb2.CreateSegmentReply)
            except PeerUnavailable as error:
                if time.monotonic() > deadline:
                    raise BenchFailed(f"start a storage node: {error}") from None
                await asyncio.sleep(0.05)

    async def commit(self, changed: Mapping[int, bytes]) -> None:
        """Commit one round, and return when the node has acknowledged it."""
        assert self._stream is not None
        if not self.holds_back_vdl:
            self.vdl = self.lsn
        frames = b"".join(self._frames(changed))
        self.log_bytes += len(frames)
        request = storage_pb2.AppendRequest(
            volume=VOLUME,
            epoch=EPOCH,
            vdl=self.vdl,
            read_floor=self.vdl,
            frames=frames,
            membership=[storage_pb2.GroupEpoch(group=GROUP, epoch=1)],
        )
        self.lsn = Lsn(self.lsn + len(changed))
        await self._stream.send(request.SerializeToString())
        scl = 0
        while scl < self.lsn:
            data = await self._stream.receive()
            scl = max([scl, *storage_pb2.AppendReply.FromString(data or b"").scl])

    def _frames(self, changed: Mapping[int, bytes]) -> Iterator[bytes]:
        lsn = self.lsn
        records: list[bytes] = []
        size = 0
        for count, (page, after) in enumerate(changed.items(), 1):
            is_last = count == len(changed)
            lsn = Lsn(lsn + 1)
            previous, before = self.pages.get(page, (LSN_ZERO, b""))
            flags = (0 if previous else FLAG_WHOLE_PAGE) | (FLAG_CPL if is_last else 0)
            payload = COMMIT_STAMP.pack(lsn, len(self.pages)) if is_last else b""
            payload += pack_change(before, after) if previous else pack_page(after)
            header = HEADER.pack(lsn, lsn - 1, previous, page, checksum(after), flags, len(payload))
            records.append(header + payload)
            size += len(records[-1])
            self.pages[page] = lsn, after
            if is_last or size >= FRAME_BYTES_MAX:
                yield encode_frame(VOLUME, GROUP, EPOCH, records, self.vdl)
                records, size = [], 0

    async def read(self, pages: Sequence[int]) -> None:
        """Read pages. Raises BenchFailed if they differ from those that were written."""
        wanted = [PageNumber(page) for page in pages]
        found = await self._reads.read(GroupRead(GROUP, wanted, self.lsn, self.lsn))
        if found != [self.pages[page] for page in pages]:
            raise BenchFailed(f"read pages {pages[0]}...: they are not as they were written")

    async def layers(self) -> tuple[int, int, int]:
        """Return the number of delta layers, the number of image layers, and the bytes of both."""
        reply = await self._node.ask(storage_pb2.NodeStatusRequest(), storage_pb2.NodeStatusReply)
        segment = reply.segment[0]
        return segment.delta_layers, segment.image_layers, segment.layer_bytes

    async def close(self) -> None:
        if self._stream is not None:
            self._stream.cancel()
        await self._reads.close()


async def _is_unchanged(_request: bytes) -> bytes:
    return storage_pb2.GossipReply(layer_format=LAYER_FORMAT).SerializeToString()


_ROW: Final = struct.Struct("<IIIIHHHBBIii84sQ")
_ROWS_A_PAGE: Final = PAGE_SIZE_BYTES // _ROW.size - 1
_WAL_RECORD: Final = struct.Struct("<IIQBBHI16s16s16s")
_WAL_BYTES_A_TRANSACTION: Final = 450


class Pgbench:
    """Generates pages like pgbench's: a table of accounts from page 1 on, followed by a ring of WAL."""

    def __init__(self, table_pages: int, wal_pages: int, rng: random.Random) -> None:
        self.table_pages = table_pages
        self._wal_pages = wal_pages
        self._rng = rng
        self._wal_at = 0

    def new_page(self, number: int) -> bytes:
        rng = self._rng
        rows = b"".join(
            _ROW.pack(
                700, 0, 0, 0, row, 4, 2306, 24, 0, number * 64 + row, 1, rng.getrandbits(12), b" " * 84, 0
            )
            for row in range(_ROWS_A_PAGE)
        )
        return rows.rjust(PAGE_SIZE_BYTES, b"\0")

    def changed(self, page: bytes) -> bytes:
        """Return the page with one account's balance changed."""
        rng = self._rng
        after = bytearray(page)
        after[:8] = rng.randbytes(8)  # the page's LSN in PostgreSQL
        row = len(page) - _ROW.size * rng.randint(1, _ROWS_A_PAGE)
        after[row : row + 8] = rng.randbytes(8)
        after[row + 32 : row + 34] = rng.randbytes(2)
        return bytes(after)

    def wal(self, transactions: int, pages: Mapping[int, tuple[Lsn, bytes]]) -> dict[int, bytes]:
        """Return the WAL pages that this many transactions change, with their new content."""
        rng = self._rng
        written = b"".join(
            _WAL_RECORD.pack(
                72, number, self._wal_at, 16, 10, 0, rng.getrandbits(32), *[rng.randbytes(10)] * 3
            )
            for number in range(transactions * _WAL_BYTES_A_TRANSACTION // _WAL_RECORD.size)
        )
        found = {}
        while written:
            number, offset = divmod(self._wal_at, PAGE_SIZE_BYTES)
            number = self.table_pages + 1 + number % self._wal_pages
            part, written = written[: PAGE_SIZE_BYTES - offset], written[PAGE_SIZE_BYTES - offset :]
            before = pages[number][1] if number in pages else bytes(PAGE_SIZE_BYTES)
            found[number] = before[:offset] + part + before[offset + len(part) :]
            self._wal_at += len(part)
        return found


def process_cpu_s() -> float:
    """Return the CPU time of this process, which is the reader."""
    times = os.times()
    return times.user + times.system
