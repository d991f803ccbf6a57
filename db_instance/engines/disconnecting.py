"""Closes the connections of an engine that is being killed.

A killed process keeps its sockets while one of its threads waits for a stalled disk or a blocked mount, so its clients
would wait, too. This needs Linux 5.6 and the permission to trace the engine; without them, it does nothing.
"""

import _socket  # `socket` would delay each start of the watchdog
import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from runtime.system import linux
from runtime.system.processor_time import children_of


@contextmanager
def disconnecting(watchdog: int) -> Iterator[None]:
    """Kill the watchdog's descendants within this block. Their sockets cannot be found once they have begun to exit."""
    with ExitStack() as stack:
        waiting = children_of(str(watchdog))
        while waiting:
            waiting += children_of(pid := waiting.pop())
            with suppress(OSError):
                for each in _sockets_of(int(pid)):
                    stack.callback(_shut_down, each)
        yield


def _sockets_of(pid: int) -> Iterator[int]:
    process = linux.pidfd_open(pid)
    try:
        for number in os.listdir(f"/proc/{pid}/fd"):
            with suppress(OSError):
                if os.readlink(f"/proc/{pid}/fd/{number}").startswith("socket:"):
                    yield linux.pidfd_getfd(process, int(number))
    finally:
        os.close(process)


def _shut_down(descriptor: int) -> None:
    """If the number was reused for a file meanwhile, that stays open: closing it could wait for the mount."""
    with suppress(OSError), closing(_socket.socket(fileno=descriptor)) as connection:
        connection.shutdown(_socket.SHUT_RDWR)
