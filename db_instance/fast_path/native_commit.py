"""Performs the runs of fast_commit.py with native/instance/commit.c, on the real FUSE device and the real sockets."""

from collections.abc import Callable
from enum import IntEnum
from typing import Final, NamedTuple, cast

from db_instance.fast_path.fast_commit import CommitGrant, FastCommit, WindowReport
from db_instance.fast_path.native_tables import TableCalls
from db_instance.files import FileSystem
from db_instance.mount import protocol
from db_instance.mount.protocol import HEADER_BYTES, Header, Operation
from native import core, has
from runtime.fast_path import Channel, LoopMonitor, LoopState
from runtime.rpc.socket_stream import SocketStream
from volume_client.volume import Volume
from volume_client.writing.fast_log import LogReport

HAS_FAST_PATH: Final = has()

_DURING_A_RUN: Final = frozenset({Operation.READ, Operation.WRITE, Operation.GETATTR, Operation.LSEEK})
"""For a file that is not a log, these requests commit nothing and do not access a log, so they need not stop a run."""


class _Outcome(IntEnum):
    """The result of serving a request during a run. It mirrors `Outcome` in native/instance/device.h."""

    REFUSED = 0
    DONE = 1
    DONE_AND_STOP = 2


class CommitRun(NamedTuple):
    """The argument of the C loop."""

    grant: CommitGrant
    attributes: list[bytes | None]
    """For each window: the answer to a GETATTR, if the run may serve one."""
    channels: list[Channel]
    loop: LoopState
    device: int
    request: bytearray
    request_size: int
    serve_other: Callable[[], int]
    """Serves the request in the buffer on the general path, and returns an outcome."""
    tables: TableCalls
    muted: list[Channel]
    """The sockets whose input does not stop the run."""


class CommitReport(NamedTuple):
    """The result of the C loop, which returns it and its parts as plain tuples."""

    log: LogReport
    windows: list[WindowReport]
    waiting_sync: int
    """As in RunEnd."""
    unserved_bytes: int
    """The size of the request that has stopped the run, and is in the buffer; else 0."""
    leftovers: list[tuple[bytes, bytes]]
    """For each channel: what the run has received but not processed, and what it could not send."""


class RunEnd(NamedTuple):
    """What is left for the general path when a run of the fast path stops."""

    waiting_sync: int
    """The `unique` of an fdatasync that must be answered `when_durable`; else 0."""
    unserved: Header | None
    """The request that has stopped the run. It is in the buffer."""


class NativeCommit:
    """Lends the FUSE device and the storage nodes' sockets to the C loop for a run, and takes them back afterwards."""

    def __init__(self, tree: FileSystem, volume: Volume, loop: LoopMonitor, tables: TableCalls) -> None:
        self._tree = tree
        self._volume = volume
        self._fast = FastCommit(tree, volume.fast_log)
        self._loop = loop
        self._tables = tables

    def when_durable(self, call: Callable[[], None]) -> None:
        self._volume.when_durable(self._volume.last_lsn, call)

    def run(self, device: int, buffer: bytearray, header: Header, serve: Callable[[Header], None]) -> RunEnd:
        """Serve the WRITE or FSYNC of a log file that is in the buffer, and the requests that follow it.

        `serve` is the general path.
        """
        offset = None
        if header.operation == Operation.WRITE:
            _, offset, size = protocol.READ.unpack_from(buffer, HEADER_BYTES)
        grant = self._fast.grant(header.node, offset)
        if offset is not None:
            self._fast.on_written(header.node, offset + size)
        if grant is None:
            return RunEnd(0, header)
        try:
            return self._run(grant, device, buffer, header, serve)
        except Exception as error:
            self._fast.abandon(error)
            return RunEnd(0, None)

    def _run(
        self,
        grant: CommitGrant,
        device: int,
        buffer: bytearray,
        header: Header,
        serve: Callable[[Header], None],
    ) -> RunEnd:
        def serve_other() -> _Outcome:
            other = protocol.decode_header(buffer)
            if other.operation not in _DURING_A_RUN or self._tree.is_log(other.node):
                return _Outcome.REFUSED
            serve(other)
            return _Outcome.DONE if self._loop.is_idle and self._fast.holds(grant) else _Outcome.DONE_AND_STOP

        streams = cast(list[SocketStream], grant.log.streams)
        channels = [channel for stream in streams if (channel := stream.lend())]
        if len(channels) < len(streams):
            return RunEnd(0, header)
        attributes = [
            window.inode and protocol.attributes(self._tree.attributes(window.ino))
            for window in grant.windows
        ]
        muted = [
            channel for stream in cast(list[SocketStream], grant.log.deferred) if (channel := stream.lend())
        ]
        loop = self._loop.state()
        result = core.run_commits(
            CommitRun(
                grant,
                attributes,
                channels,
                loop,
                device,
                buffer,
                header.size,
                serve_other,
                self._tables,
                muted,
            )
        )
        self._loop.update_time()
        report = CommitReport._make(result)
        self._fast.book(grant, LogReport._make(report.log), report.windows)
        for stream, leftover in zip(streams, report.leftovers, strict=True):
            stream.take_back(*leftover)
        return RunEnd(report.waiting_sync, protocol.decode_header(buffer) if report.unserved_bytes else None)
