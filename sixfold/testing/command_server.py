"""Runs `sixfold` commands as forks of one process that has imported them all.

Imports are most of a command's CPU time. A fork is still a process of its own, with its own exit status.
"""

import atexit
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from runtime.system import forks, linux

_NETWORK: Final = "/proc/thread-self/ns/net"
_CLONE_NEWNET: Final = 0x40000000


class RunningCommand(NamedTuple):
    """A command that the server has been asked to run."""

    words: list[str]
    fork: forks.Fork
    output: IO[str]
    errors: IO[str]

    def wait(self, timeout_s: float | None = None) -> int:
        """Return the exit status, which is -1 if the server has died."""
        try:
            return -1 if (status := self.fork.wait(timeout_s)) is None else status
        except TimeoutError:
            raise subprocess.TimeoutExpired(self.words, timeout_s or 0) from None

    def result(self, timeout_s: float | None = None) -> subprocess.CompletedProcess[str]:
        """Wait for the command, and close its files. A timeout or an interruption kills it."""
        with self.output, self.errors:
            try:
                status = self.wait(timeout_s)
            except BaseException:
                with suppress(ProcessLookupError):
                    os.kill(self.fork.pid, signal.SIGKILL)
                raise
            self.output.seek(0)
            self.errors.seek(0)
            return subprocess.CompletedProcess(self.words, status, self.output.read(), self.errors.read())


class CommandServer:
    """The test's handle on the server. The server exits with the test's process."""

    def __init__(self, environment: Mapping[str, str], inherited_fds: Sequence[int] = ()) -> None:
        self.environment = environment
        """Modules read it while they are imported, so all commands must have the same."""
        with TemporaryFile() as no_terminal:
            self._socket, self._process = forks.launch(
                [sys.executable, "-P", "-m", __name__],
                env=environment,
                stdout=no_terminal,
                pass_fds=inherited_fds,
                start_new_session=True,  # after Ctrl-C, the cleanup still needs it
            )

    def start(self, arguments: Sequence[str], cwd: Path) -> RunningCommand:
        """Start a command in the caller's network, without input."""
        output, errors = TemporaryFile("w+"), TemporaryFile("w+")  # noqa: SIM115 (`result` closes them)
        with open(_NETWORK) as network:
            files = [each.fileno() for each in (network, output, errors)]
            fork = forks.Fork(self._socket, [os.fspath(cwd), arguments], files)
        return RunningCommand(["sixfold", *arguments], fork, output, errors)

    def run(self, arguments: Sequence[str], cwd: Path, timeout_s: float) -> subprocess.CompletedProcess[str]:
        return self.start(arguments, cwd).result(timeout_s)

    def close(self) -> None:
        self._socket.close()
        self._process.kill()
        self._process.wait()


def main() -> None:
    commands = (f"sixfold.commands.{it.module}" for it in import_module("sixfold.cli.tree").ENTRIES.values())
    (cwd, sys.argv[1:]), (network, output, errors) = forks.serve([*commands, "psycopg", "pymysql"])
    linux.exit_with_parent()
    if not os.path.sameopenfile(network, own := os.open(_NETWORK, os.O_RDONLY)):
        failed = import_module("ctypes").CDLL(None).setns(network, _CLONE_NEWNET)
        assert not failed
    os.dup2(output, 1)
    os.dup2(errors, 2)
    for each in (own, network, output, errors):
        os.close(each)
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


if __name__ == "__main__":
    main()
