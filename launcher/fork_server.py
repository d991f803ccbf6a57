"""The fork server: starts a machine's processes as forks of one process that has imported all their modules.

Importing a service takes Python half a second of CPU time, and a deployment on one machine has ten processes.
A fork is ready in milliseconds, and all forks share memory.

A fork shows the command line of the service that it runs, so pids.py recognises it. The fork server exits
with its parent; the forks keep running.
"""

import gc
import importlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

from launcher import pids
from launcher.data_directory import MODULES
from runtime.installation import module_name
from runtime.system import linux

_PROGRAM: Final = [sys.executable, "-P", "-m"]
_FORK_SERVER: Final = [*_PROGRAM, module_name("launcher.fork_server")]
_SERVICES: Final = [
    module_name(module) for role, module in MODULES.items() if role not in ("control", "etcd")
]
_SUPERVISOR: Final = module_name("launcher.supervisor")
_MODULES: Final = {**{each: f"{each}.__main__" for each in _SERVICES}, _SUPERVISOR: _SUPERVISOR}
"""By the name on a command line: the module that has `main`."""
_COMMAND_LINE_BYTES: Final = 8192
_REQUEST_BYTES_MAX: Final = 65536


class ForkedProcess:
    """A process that the fork server has started. It implements `pids.Child`, like `subprocess.Popen`."""

    def __init__(self, pid: int, fork_server: "ForkServer") -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._fork_server = fork_server

    def poll(self) -> int | None:
        if pids.has_exited(self.pid):
            return self.wait()  # the fork server reports the status in a moment
        self._fork_server.read_message()
        return self.returncode

    def wait(self) -> int | None:
        """Return the exit status, or None if it is unknown because the fork server was killed."""
        while (
            self.returncode is None
            and self._fork_server.is_parent_of(self)
            and self._fork_server.read_message(None)
        ):
            pass
        return self.returncode


class ForkServer:
    """The parent's handle on the fork server."""

    def __init__(self) -> None:
        self._launch()

    def _launch(self) -> None:
        self._is_ready = False
        self._children: dict[int, ForkedProcess] = {}
        self._newest: ForkedProcess | None = None
        self._socket, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with its:
            # The last argument is padding: a fork overwrites this command line with its own.
            words = [*_FORK_SERVER, str(its.fileno()), " " * _COMMAND_LINE_BYTES]
            self._process = subprocess.Popen(words, stdin=subprocess.DEVNULL, pass_fds=[its.fileno()])

    @property
    def pid(self) -> int:
        return self._process.pid

    def close(self) -> None:
        """Stop the fork server. The processes that it has started keep running."""
        self._socket.close()
        self._process.wait()

    def is_ready(self) -> bool:
        """Has the fork server imported everything? If it was killed, this starts another one."""
        if self._process.poll() is not None:
            self._socket.close()
            self._launch()
        self.read_message()
        return self._is_ready

    def run(self, words: list[str], folder: Path, output: int) -> ForkedProcess:
        """Start a process, like pids.run. Raises OSError."""
        socket.send_fds(self._socket, [json.dumps([str(folder), words]).encode()], [output])
        self._newest = None
        while self._newest is None:
            if not self.read_message(None):
                raise ChildProcessError("the fork server has exited")
        return self._newest

    def is_parent_of(self, child: ForkedProcess) -> bool:
        """Will the fork server report the exit of this process?"""
        return self._children.get(child.pid) is child

    def read_message(self, longest_s: float | None = 0.0) -> bool:
        """Read the fork server's next message. Returns False if there is none."""
        if not select.select([self._socket], [], [], longest_s)[0]:
            return False
        try:
            message = self._socket.recv(_REQUEST_BYTES_MAX)
        except ConnectionError:
            return False
        if not message:
            return False
        pid, status = json.loads(message)
        if status is not None:
            self._children.pop(pid).returncode = status
        elif pid:
            self._children[pid] = self._newest = ForkedProcess(pid, self)
        else:
            self._is_ready = True
        return True


def main() -> None:
    control = socket.socket(fileno=int(sys.argv[1]))
    linux.show_command_line(_FORK_SERVER)
    for module in _MODULES.values():
        importlib.import_module(module)
    importlib.import_module("structlog")  # each fork would import it with its first event
    gc.collect()
    gc.freeze()  # otherwise the collector would write to all shared memory, and so copy it
    try:
        wanted = _serve(control)
    except ConnectionError:
        return  # the parent has exited
    if wanted is not None:
        _prepare_child(*wanted)


def _serve(control: socket.socket) -> tuple[str, list[str], int] | None:
    """Fork whenever the parent requests a process.

    In each fork, this returns what the fork must run: directory, command line and output file. In the fork
    server itself, it returns None when the parent has exited.
    """
    ended, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake)
    control.send(json.dumps([0, None]).encode())
    while True:
        ready, _, _ = select.select([control.fileno(), ended], [], [])
        if ended in ready:
            os.read(ended, _REQUEST_BYTES_MAX)
            _report_exits(control)
        if control.fileno() not in ready:
            continue
        request, files, _, _ = socket.recv_fds(control, _REQUEST_BYTES_MAX, 1)
        if not request:
            return None
        if (pid := os.fork()) == 0:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.close(ended)
            os.close(wake)
            control.close()
            folder, words = json.loads(request)
            return folder, words, files[0]
        os.close(files[0])
        control.send(json.dumps([pid, None]).encode())


def _report_exits(control: socket.socket) -> None:
    while True:
        try:
            found = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return
        if found is None:
            return
        status = found.si_status if found.si_code == os.CLD_EXITED else -found.si_status
        control.send(json.dumps([found.si_pid, status]).encode())
        os.waitpid(found.si_pid, 0)  # only now may another process get this pid


def _prepare_child(folder: str, words: list[str], output: int) -> None:
    """Turn this fork into the process that the command line would start. Does not return."""
    os.setsid()
    os.chdir(folder)
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.close(output)
    if words[:3] != _PROGRAM or words[3] not in _MODULES or not linux.show_command_line(words):
        os.execv(words[0], words)
    sys.argv = words[3:]
    sys.exit(importlib.import_module(_MODULES[words[3]]).main())


if __name__ == "__main__":
    main()
