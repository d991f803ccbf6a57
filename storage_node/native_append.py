"""Performs the runs of fast_append.py with native/storage/append.c, on the real sockets and the real file."""

from collections.abc import Callable
from typing import NamedTuple, cast

from native import core, has
from runtime.fast_path import Channel, FileEnd, LoopMonitor, LoopState
from runtime.files.disk import QUICK_SYNC_S
from runtime.rpc import log_compression
from runtime.rpc.socket_stream import SocketStream
from storage_node.fast_append import AppendGrant, AppendReport, GrantedWriter, RunAppend


class AppendRun(NamedTuple):
    """The argument of the C loop: an AppendGrant, with the descriptors of its streams and its file."""

    message: bytes
    writers: list[GrantedWriter]
    channels: list[Channel]
    end: FileEnd
    loop: LoopState
    room: int
    frame_bytes_max: int
    slow_sync_s: float = QUICK_SYNC_S
    expand: Callable[[bytes], bytes] = log_compression.expand


def native_append() -> RunAppend | None:
    """Return the native implementation of a run, or None without the C extension or a suitable event loop."""
    if not has() or (loop := LoopMonitor.of_running_loop()) is None:
        return None

    def run(grant: AppendGrant, book: Callable[[AppendReport | Exception], None]) -> bool:
        streams = [cast(SocketStream, writer.stream) for writer in grant.writers]
        channels = [stream.lend() for stream in streams]
        if channels[0] is None or (end := grant.file.lend_end()) is None:
            return False
        lent = [index for index, channel in enumerate(channels) if channel is not None]
        writers, usable = [grant.writers[index] for index in lent], list(filter(None, channels))
        try:
            result = core.run_append(
                AppendRun(
                    grant.message, writers, usable, end, loop.state(), grant.room, grant.frame_bytes_max
                )
            )
        except Exception as error:
            book(error)
            for index in lent:
                streams[index].cancel()
            return True
        finally:
            loop.update_time()
        if result is None:
            return False
        appended, sync_times, leftovers = result
        grant.file.on_appended(sum(sum(map(len, each[2])) for each in appended), sync_times)
        book(AppendReport([(lent[index], *rest) for index, *rest in appended], sync_times))  # type: ignore[misc]
        for index, leftover in zip(lent, leftovers, strict=True):
            streams[index].take_back(*leftover)
        return True

    return run
