"""Runs `sixfold` commands as forks of one process that has imported them all.

Imports are most of a command's CPU time. A fork is still a process of its own, with its own exit status.
"""

import atexit
import gc
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from runtime.system import linux

_NETWORK: Final = "/proc/thread-self/ns/net"
_MESSAGE_BYTES_MAX: Final = 1 << 17
_CLONE_NEWNET: Final = 0x40000000


class RunningCommand(NamedTuple):
    """A command that the server has been asked to run."""

    words: list[str]
    reply: socket.socket
    output: IO[str]
    errors: IO[str]

    def wait(self, timeout_s: float | None = None) -> int:
        """Return the exit status, which is -1 if the server has died."""
        self.reply.settimeout(timeout_s)
        try:
            return int(self.reply.recv(_MESSAGE_BYTES_MAX, socket.MSG_PEEK) or -1)
        except TimeoutError:
            raise subprocess.TimeoutExpired(self.words, timeout_s or 0) from None

    def result(self, timeout_s: float | None = None) -> subprocess.CompletedProcess[str]:
        """Wait for the command, and close its files. After the timeout, the server kills it."""
        with self.reply, self.output, self.errors:
            status = self.wait(timeout_s)
            self.output.seek(0)
            self.errors.seek(0)
            return subprocess.CompletedProcess(self.words, status, self.output.read(), self.errors.read())


class CommandServer:
    """The test's handle on the server. The server exits with the test's process."""

    def __init__(self, environment: Mapping[str, str], inherited_fds: Sequence[int] = ()) -> None:
        self.environment = environment
        """Modules read it while they are imported, so all commands must have the same."""
        self._socket, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        its.setblocking(True)  # the tests may have set a default timeout
        with its, TemporaryFile() as no_terminal:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__, str(its.fileno())],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=no_terminal,
                pass_fds=[its.fileno(), *inherited_fds],
                start_new_session=True,  # after Ctrl-C, the cleanup still needs it
            )

    def start(self, arguments: Sequence[str], cwd: Path) -> RunningCommand:
        """Start a command in the caller's network, without input."""
        reply, its = socket.socketpair()
        output, errors = TemporaryFile("w+"), TemporaryFile("w+")  # noqa: SIM115 (`result` closes them)
        with its, open(_NETWORK) as network:
            files = [each.fileno() for each in (its, network, output, errors)]
            socket.send_fds(self._socket, [json.dumps([os.fspath(cwd), arguments]).encode()], files)
        return RunningCommand(["sixfold", *arguments], reply, output, errors)

    def run(self, arguments: Sequence[str], cwd: Path, timeout_s: float) -> subprocess.CompletedProcess[str]:
        return self.start(arguments, cwd).result(timeout_s)

    def close(self) -> None:
        self._socket.close()
        self._process.kill()
        self._process.wait()


def _import_commands() -> None:
    for entry in import_module("sixfold.cli.tree").ENTRIES.values():
        import_module(f"sixfold.commands.{entry.module}")
    import_module("psycopg")
    import_module("pymysql")
    gc.collect()
    gc.freeze()  # otherwise the collector would copy all shared memory


def _report_exit(pid: int, reply: int) -> None:
    """Send the command's exit status. Kill the command first if the test no longer waits for it."""
    if reply in select.select([reply, linux.pidfd_open(pid)], [], [])[0]:
        os.kill(pid, signal.SIGKILL)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with suppress(BrokenPipeError):
        os.write(reply, str(status).encode())


def _become_command(request: bytes, network: int, output: int, errors: int) -> None:
    if not os.path.sameopenfile(network, own := os.open(_NETWORK, os.O_RDONLY)):
        failed = import_module("ctypes").CDLL(None).setns(network, _CLONE_NEWNET)
        assert not failed
    os.dup2(output, 1)
    os.dup2(errors, 2)
    for each in (own, network, output, errors):
        os.close(each)
    cwd, sys.argv[1:] = json.loads(request)
    os.chdir(cwd)
    status = 1

    @atexit.register  # it runs after the command's threads and exit handlers
    def exit_without_freeing_memory() -> None:
        """Freeing the server's objects would copy all shared pages, which costs as much as most commands."""
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)

    try:
        runpy.run_module("sixfold", run_name="__main__", alter_sys=True)
        status = 0
    except SystemExit as ended:
        status = ended.code if isinstance(ended.code, int) else int(ended.code is not None)
        raise


def main() -> None:
    control = socket.socket(fileno=int(sys.argv[1]))
    _import_commands()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        request, files, _, _ = socket.recv_fds(control, _MESSAGE_BYTES_MAX, 4)
        if not request:
            return
        if os.fork() == 0:
            break
        for each in files:
            os.close(each)
    control.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    reply, *others = files
    if pid := os.fork():
        _report_exit(pid, reply)
        os._exit(0)
    os.close(reply)
    _become_command(request, *others)


if __name__ == "__main__":
    main()
