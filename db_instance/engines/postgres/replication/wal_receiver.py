"""Controls a reader's WAL receiver from outside, through its process and a duplicate of its TCP socket."""

import os
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from runtime.loops import until_readable
from runtime.system import linux
from volume.limits import KIB

_HELD_BYTES_MAX: Final = 16 * KIB
"""More than this wakes the receiver in any case, so bulk WAL is not throttled. It is what libpq reads at a time."""

_DATA_SEGMENTS_IN: Final = struct.Struct("152xI")
"""tcpi_data_segs_in of struct tcp_info."""


class WalReceiver:
    """A handle on a WAL receiver's process and socket.

    The writer sees the receiver's exit only after `close`. Methods raise OSError once the receiver has exited.
    """

    def __init__(self, pid: int) -> None:
        """Raises PermissionError without the permission to trace the process."""
        self._process = linux.pidfd_open(pid)
        try:
            self._socket = _tcp_socket(pid, self._process)
        except OSError:
            os.close(self._process)
            raise

    def segments(self) -> int:
        """Return the number of TCP segments with data that have arrived, modulo 2**32."""
        info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _DATA_SEGMENTS_IN.size)
        return int(_DATA_SEGMENTS_IN.unpack(info)[0])

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Within this block, small amounts of WAL wait in the socket until `wake`. The end of the block delivers them."""
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, _HELD_BYTES_MAX)
        try:
            yield
        finally:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)

    def wake(self) -> None:
        """Wake the receiver. SIGUSR1 sets its latch, and it then reads all that has arrived."""
        linux.pidfd_send_signal(self._process, signal.SIGUSR1)

    async def readable(self) -> None:
        """Return when WAL waits in the socket. A lone message may be missed, because the receiver reads it first."""
        await until_readable(self._socket.fileno())

    async def exited(self) -> None:
        await until_readable(self._process)

    def close(self) -> None:
        self._socket.close()
        os.close(self._process)


def child_of(parent: int, inner_pid: int) -> int:
    """Translate a child's id in the engine's PID namespace to its id in ours. Raises OSError."""
    for child in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = Path(f"/proc/{child}/status").read_bytes().splitlines()
            if any(line.startswith(b"NSpid:") and int(line.split()[-1]) == inner_pid for line in lines):
                return int(child)
    raise ProcessLookupError("the WAL receiver has exited")


def _tcp_socket(pid: int, process: int) -> socket.socket:
    for file in Path(f"/proc/{pid}/fd").iterdir():
        # Duplicate only sockets: closing a file on the mount would deadlock this thread.
        with suppress(FileNotFoundError):
            if os.readlink(file).startswith("socket:"):
                with closing(socket.socket(fileno=linux.pidfd_getfd(process, int(file.name)))) as found:
                    if found.proto == socket.IPPROTO_TCP:
                        return socket.socket(fileno=found.detach())
    raise ConnectionError("the WAL receiver has no TCP connection")
