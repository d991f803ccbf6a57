"""The targets of fuzz.py. Each takes any bytes, and returns whether C has accepted them, as it must for its seeds."""

import ctypes
import os
import socket
import struct
import traceback
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace as Grant
from typing import Final

import zstandard
from lz4.block import compress

from native import core
from proto import storage_pb2 as pb
from runtime.rpc.log_compression import expand
from volume.errors import InvalidRequest

_PAGES: Final = [1, 2, 3, 4, 6, 9]
_PAGE: Final = compress(b"page" * 1024, store_size=False)
_BLOCK: Final = struct.pack("<IB4Q", 1, 0, 5, 6, 7, 8) + compress(b"page" * 4096, store_size=False)
_PLAIN: Final = {"decrypt": None, "encrypt": None, "session": None}
_FILE: Final = os.memfd_create("fuzzed")


def _record(lsn: int, page: int, flags: int = 2) -> bytes:
    payload = bytes(12 * (flags & 1)) + _PAGE
    return struct.pack("<QQQIIII", lsn, lsn - 1, lsn - 1, page, 0, flags, len(payload)) + payload


class Frames:
    """An AppendRequest, for the append loop, the bulk log and the index of the read threads."""

    def seeds(self) -> list[bytes]:
        body = _record(1, 1) + _record(2, 1, 0) + _record(3, 2, 3)
        frame = struct.pack("<4sIQII5QII", b"SXFR", 2, 1, 0, 3, 1, 0, 1, 3, 0, len(body), 0) + body
        plain = pb.AppendRequest(volume=1, epoch=1, vdl=1, read_floor=1, frames=frame).SerializeToString()
        return [plain, pb.AppendRequest(compressed=zstandard.compress(plain)).SerializeToString()]

    def __call__(self, data: bytes) -> bool:
        run = Grant(message=data, room=4096, frame_bytes_max=2048, slow_sync_s=0.0, expand=expand)
        run.writers, run.channels = (
            [Grant(volume=1, epoch=1, scls=[(0, 0), (1, 0)])],
            [Grant(fd=-1, **_PLAIN)],
        )
        run.end, run.loop = (
            Grant(fd=_FILE, offset=0, encrypt=None, blocks=None),
            Grant(epoll_fd=-1, idle_ms=0),
        )
        appended = core.run_append(run)
        with suppress(InvalidRequest):
            data = expand(data)
        frames, *_ = core.read_log(data, 2048) or ([data],)
        core.extend_over_frame(0, frames[0])
        found = core.sort_frames(frames, [len(data) % 2 * 16] * len(frames), 6)
        while found and core.next_blobs(found[0], 16, 100, _PAGE):
            pass
        return core.index_log(core.share_log(frames)) and bool(appended and found)


class Replies:
    """A ReadPagesReply, for the instance and for a node that makes it dense."""

    def seeds(self) -> list[bytes]:
        def reply(pages: list[int], **more: object) -> bytes:
            fields = {
                "page_lsn": 9,
                "image_size": len(_PAGE),
                "image_crc": 0,
                "records_size": len(_record(9, 1)),
            }
            more |= {name: [value] * len(pages) for name, value in fields.items()}
            parts = b"".join(_PAGE + _record(9, page, 0) for page in pages)
            return pb.ReadPagesReply(id=1, parts=parts, **more).SerializeToString()

        dense = bytes(4) + bytes([9] * len(_PAGES)) + zstandard.compress(b"page" * 1024 * len(_PAGES))
        return [
            reply(_PAGES),
            reply([2, 6, 9], page=[2, 6, 9], block=[_BLOCK], block_crc=[0]),
            pb.ReadPagesReply(id=1, dense=dense).SerializeToString(),
        ]

    def __call__(self, data: bytes) -> bool:
        core.reply_id(data)
        found = core.unpack_reply(data, _PAGES)
        assert core.unpack_reply(core.dense_reply(data, _PAGES), _PAGES) == found
        return found is not None


class Layers:
    """Two layers in one file, for the event loop's search, compaction and a read thread.

    Each begins with its kind of blobs, its sparse index and two index blocks. The blobs follow both.
    """

    _HEAD: Final = struct.Struct("<B8s104s104s")
    _LIMITS: Final = {"records_bytes_max": 400, "gap_bytes": 64, "read_bytes": 512}

    def __init__(self) -> None:
        self._near, self._far = socket.socketpair()
        self._table = core.new_view_table()
        link = Grant(fd=self._near.fileno(), unread=b"", **_PLAIN)
        self._server = core.new_server(
            Grant(link=link, table=self._table, ping_s=1e6, peer_timeout_s=1e6, **self._LIMITS)
        )
        self._request = pb.ReadPagesRequest(
            id=1, read_lsn=50, page=_PAGES, takes_blocks=True
        ).SerializeToString()
        self._wake_fd = os.eventfd(1)

    def seeds(self) -> list[bytes]:
        def head(kind: int, offset: int, blob: bytes, lsn: int) -> bytes:
            entry = struct.Struct("<IIQQII64xI4x")
            blocks = (
                entry.pack(page, 0, 2 * self._HEAD.size + offset, lsn, len(blob), 15, 1) for page in (1, 13)
            )
            return self._HEAD.pack(kind, struct.pack("<II", 1, 13), *blocks)

        delta = _record(20, 1, 0) + _record(21, 1, 1)
        return [
            head(0, 0, delta, 21) + head(kind, len(delta), base, 8) + delta + base
            for kind, base in ((1, _PAGE), (2, _BLOCK))
        ]

    def _layer(self, data: bytes, at: int) -> Grant:
        kind, sparse, *blocks = self._HEAD.unpack_from(data, at)
        layer = Grant(blobs=1 + kind % 3, sparse=sparse, holes=b"", filters=bytearray(512), note_hole=max)
        layer.index_block = lambda number: blocks[number][: 32 * min(blocks[number][96], 3)]
        layer.read = lambda offset, size: data[offset : offset + size]
        layer.content, layer.chunks = Grant(fd=_FILE, offset=0, key=None), None
        layer.index_offset, layer.block_bytes, layer.cache_bytes = at + 9, len(blocks[0]), 1 << 20
        layer.lsn_from, layer.first_page, layer.last_page = 0, 1, 99
        return layer

    def __call__(self, data: bytes) -> bool:
        if len(data) < 2 * self._HEAD.size:
            return False
        layers, annulled = [self._layer(data, at) for at in (0, self._HEAD.size)], struct.pack("<QQ", 30, 40)
        search = Grant(
            pages=_PAGES, known={}, newer={}, read_lsn=50, annulled=annulled, hole_pages=2, **self._LIMITS
        )
        reply, image = (
            function(Grant(target=target, layers=iter(layers), read_singly=len, **vars(search)))
            for function, target in ((core.find_pages, 1), (core.pack_blocks, (0, len(data) % 2, False)))
        )
        os.ftruncate(_FILE, os.pwrite(_FILE, data, 0))
        return self._serve_in_view(layers, annulled, data[-32:]) and bool(reply and image)

    def _serve_in_view(self, layers: list[Grant], annulled: bytes, odd_request: bytes) -> bool:
        view = Grant(
            volume=0, group=0, promised=0, timeline_epoch=0, scl=50, lsn_min=0, lsn_max=50, annulled=annulled
        )
        view.log, view.layers = core.share_log([]), tuple(map(core.share_layer, layers))
        view.is_saturated = bool(odd_request[-1] % 2)
        handle = core.publish_view(self._table, view)
        dense = self._request + pb.ReadPagesRequest(wants_dense=True).SerializeToString()
        requests = (
            *[self._request] * 2,
            dense,
            odd_request,
        )  # repetitions use the filters and the cached index
        core.serve_reads(
            self._server, Grant(packets=b"", retried=requests, wake_fd=self._wake_fd, takes_requests=False)
        )
        core.withdraw_view(self._table, handle)
        with suppress(BlockingIOError):
            while self._far.recv(8192, socket.MSG_DONTWAIT):
                pass
        return core.take_page_count(handle) > 0


def fuzz(name: str, corpus: str, *options: str) -> None:
    target = {"frames": Frames, "replies": Replies, "layers": Layers}[name]()
    for number, seed in enumerate(target.seeds()):
        assert target(seed), f"seed {number} of {name} no longer fits its format"
        Path(corpus, f"seed-{number}").write_bytes(seed)

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t)
    def test_one(address: int, size: int) -> int:
        try:
            target(ctypes.string_at(address, size))
        except Exception:
            traceback.print_exc()
            os.abort()  # libFuzzer then saves the input
        return 0

    words = [each.encode() for each in (name, *options)]
    count, vector = ctypes.c_int(len(words)), ctypes.pointer((ctypes.c_char_p * (len(words) + 1))(*words))
    ctypes.CDLL(core.__file__).LLVMFuzzerRunDriver(ctypes.byref(count), ctypes.byref(vector), test_one)
