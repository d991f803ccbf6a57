"""Starts processes as forks of a server that has imported their modules. A fork is ready at once, and shares memory.

Each request brings a socket, on which the server sends the fork's pid, and later its exit status.
The server exits with its client.
"""

import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

_MESSAGE_BYTES_MAX: Final = 1 << 17
_FILES_MAX: Final = 4


def launch(
    module: Sequence[str], *arguments: str, pass_fds: Sequence[int] = (), **options: Any
) -> tuple[socket.socket, "subprocess.Popen[bytes]"]:
    """Start a program that calls `serve`. The returned socket becomes readable once it serves."""
    control, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its:
        its.setblocking(True)  # the client may have set a default timeout
        words, fds = [*module, str(its.fileno()), *arguments], [its.fileno(), *pass_fds]
        return control, subprocess.Popen(words, stdin=subprocess.DEVNULL, pass_fds=fds, **options)


class Fork:
    """A process that the server has started."""

    def __init__(self, control: socket.socket, request: object, files: Sequence[int]) -> None:
        """`serve` returns the request and the files in the fork. Raises OSError."""
        self.returncode: int | None = None
        self._reply, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with its:
            socket.send_fds(control, [json.dumps(request).encode()], [its.fileno(), *files])
        if (pid := self._receive(None)) is None:
            raise ChildProcessError("the fork server has exited")
        self.pid: int = pid

    def wait(self, timeout_s: float | None = None) -> int | None:
        """Return the exit status, or None if the server was killed. Raises TimeoutError, or BlockingIOError for 0."""
        if self._reply.fileno() >= 0:
            self.returncode = self._receive(timeout_s)
            self._reply.close()
        return self.returncode

    def _receive(self, timeout_s: float | None) -> int | None:
        self._reply.settimeout(timeout_s)
        return int(message) if (message := self._reply.recv(_MESSAGE_BYTES_MAX)) else None


def serve(modules: Iterable[str]) -> tuple[Any, list[int]]:
    """Import the modules, and fork for each request. Returns only in a fork, with its request and its files."""
    control, replies = socket.socket(fileno=int(sys.argv[1])), dict[int, int]()
    for module in modules:
        import_module(module)
    gc.collect()
    gc.freeze()  # otherwise the collector would write to all shared memory, and so copy it
    ended, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake)
    _send(control.fileno(), 0)
    while True:
        ready, _, _ = select.select([control.fileno(), ended], [], [])
        if ended in ready:
            os.read(ended, _MESSAGE_BYTES_MAX)
            _report_exits(replies)
        if control.fileno() not in ready:
            continue
        try:
            request, (reply, *files), _, _ = socket.recv_fds(control, _MESSAGE_BYTES_MAX, _FILES_MAX)
        except (ConnectionError, ValueError):  # the client has exited
            sys.exit()
        if (pid := os.fork()) == 0:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for each in (control.detach(), ended, wake, reply, *replies.values()):
                os.close(each)
            return json.loads(request), files
        for each in files:
            os.close(each)
        replies[pid] = reply
        _send(reply, pid)


def _report_exits(replies: dict[int, int]) -> None:
    while replies and (found := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
        reply = replies.pop(found.si_pid)
        _send(reply, found.si_status if found.si_code == os.CLD_EXITED else -found.si_status)
        os.close(reply)
        os.waitpid(found.si_pid, 0)  # only now may another process get this pid


def _send(fd: int, number: int) -> None:
    with suppress(ConnectionError):  # the client no longer waits
        os.write(fd, b"%d" % number)
