"""Starts worker processes (operations/stored/worker.py) on the leader's machine.

A worker has a session of its own, and outlives the control plane, because it may hold the snapshot of a source.
"""

import asyncio
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Final

from control_plane.config import Config
from control_plane.state.models.operations import Operation
from runtime.installation import IMPORT_ROOT, module_name
from runtime.system.process_identity import is_alive, pid_of
from volume.typed_json import as_json

_OF_OWNER: Final = re.compile(r"PG|(LIB)?MYSQL|AWS_|AZURE_|GOOGLE_|SIXFOLD_(TOKEN|TLS|.*PASSWORD)")
_NO_CREDENTIALS: Final = {
    **dict.fromkeys(("PGPASSFILE", "PGSSLCERT", "PGSSLKEY", "PGSSLROOTCERT", "KRB5CCNAME"), "/nonexistent"),
    "PGGSSENCMODE": "disable",
}
"""A worker connects to servers that a caller names, so it gets no credentials of the user who runs Sixfold."""


class Workers:
    """The worker processes that this control plane starts."""

    def __init__(self, config: Config) -> None:
        self.data_dir: Final = config.machine
        """None if the processes are managed externally. A worker then has no password for the engines."""
        self._config = config
        self._children: list[subprocess.Popen[bytes]] = []

    def spawn(self, id: str) -> "subprocess.Popen[bytes]":
        """Start a process that waits for `assign`. It exits if its input closes before."""
        environment = {name: value for name, value in os.environ.items() if not _OF_OWNER.match(name)}
        paths = filter(None, [environment.get("PYTHONPATH"), str(IMPORT_ROOT)])
        environment |= {**_NO_CREDENTIALS, "PYTHONPATH": os.pathsep.join(paths)}
        if self._config.tls:
            environment["SIXFOLD_TLS"] = str(self._config.tls.folder)
        child = subprocess.Popen(
            [sys.executable, "-P", "-m", module_name("operations.stored.worker"), id],
            env=environment,
            cwd="/",
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._children.append(child)
        return child

    async def assign(self, child: "subprocess.Popen[bytes]", operation: Operation, secrets: str) -> None:
        """Send the work through a pipe, so that no secret is in a file, a command line or an environment."""
        own_address = re.sub(r"^0\.0\.0\.0:", "127.0.0.1:", self._config.listen)
        work = {
            "operation": operation,
            "secrets": secrets,
            "dir": str((self.data_dir or self._config.dir).absolute()),
            "control": None if self.data_dir else own_address,
        }

        def write() -> None:
            assert child.stdin is not None
            with suppress(BrokenPipeError), child.stdin as pipe:
                pipe.write(as_json(work))

        await asyncio.to_thread(write)

    def reap(self) -> bool:
        """Collect the workers that have exited, and return whether any is left."""
        self._children = [each for each in self._children if each.poll() is None]
        return bool(self._children)


def kill_worker(operation: Operation) -> None:
    """Kill the worker and its programs, if they run on this machine. A command names itself, so it is never killed."""
    if not operation.in_command and is_alive(operation.process):
        with suppress(ProcessLookupError):
            os.killpg(pid_of(operation.process), signal.SIGKILL)
