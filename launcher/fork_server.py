"""The fork server: starts a machine's processes as forks of one process that has imported all their modules.

Importing a service takes Python half a second of CPU time, and a deployment on one machine has ten processes.
A fork is ready in milliseconds (runtime/system/forks.py).

A fork shows the command line of the service that it runs, so pids.py recognises it. The fork server exits
with its parent; the forks keep running.
"""

import importlib
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from cluster.deployment_spec import MODULES
from runtime import pids
from runtime.installation import module_name
from runtime.system import forks, linux

_PROGRAM: Final = [sys.executable, "-P", "-m"]
_FORK_SERVER: Final = [*_PROGRAM, module_name("launcher.fork_server")]
FORKED_ROLES: Final = ("storage", "endpoints", "api", "instance")
_MODULES: Final = {name: f"{name}.__main__" for name in (module_name(MODULES[it]) for it in FORKED_ROLES)}
"""By the name on a command line: the module that has `main`."""
_COMMAND_LINE_BYTES: Final = 8192


class ForkedProcess(forks.Fork):
    """A process that the fork server has started. It implements `pids.Child`, like `subprocess.Popen`."""

    def poll(self) -> int | None:
        with suppress(BlockingIOError):
            # The fork server reports the status of an exited process in a moment.
            return self.wait(None if pids.has_exited(self.pid) else 0)
        return None


class ForkServer:
    """The parent's handle on the fork server."""

    def __init__(self) -> None:
        self._launch()

    def _launch(self) -> None:
        self._is_ready = False
        # The argument is padding: a fork overwrites this command line with its own.
        self._socket, self._process = forks.launch(_FORK_SERVER, " " * _COMMAND_LINE_BYTES)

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
        with suppress(BlockingIOError, ConnectionError):
            self._is_ready = self._is_ready or bool(self._socket.recv(1, socket.MSG_DONTWAIT))
        return self._is_ready

    def run(self, words: list[str], folder: Path, output: int) -> ForkedProcess:
        """Start a process, like pids.run. Raises OSError."""
        return ForkedProcess(self._socket, [str(folder), words], [output])


def main() -> None:
    linux.show_command_line(_FORK_SERVER)
    # Each fork would import structlog with its first event.
    (folder, words), (output,) = forks.serve([*_MODULES.values(), "structlog"])
    _prepare_child(folder, words, output)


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
