"""A deployment of the model-based test on three machines, each in a network namespace. Needs root."""

import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port
from tests.harness.dialects import Connect
from tests.harness.hosts import hosts
from tests.harness.joining import grow
from tests.model.deployment import Deployment, eventually

_CONNECT_S: Final = 5


class MachinesDeployment(Deployment):
    """Commands run on the first machine. A crash of the control plane kills it on all three."""

    def __init__(self, folder: Path, engine: EngineName, log: Callable[[str], None]) -> None:
        super().__init__(folder, engine, log)
        self._undoing = ExitStack()
        self._hosts = self._undoing.enter_context(hosts(3, logs=folder))
        self.folder = DataDirectory(self._hosts[0].folder)
        self._password = ""

    @property
    def first_options(self) -> list[str]:
        return ["--set", self.dialect.LITTLE_MEMORY]

    @property
    def folders(self) -> list[DataDirectory]:
        return [DataDirectory(each.folder) for each in self._hosts]

    def create(self, *options: str) -> None:
        key = ["--master-key-file", str(self.key)] if self.key else []
        self._password = grow(self._hosts, *options, join_options=key)

    def command_line(self, arguments: Sequence[str]) -> list[str]:
        return self._hosts[0].inside(sys.executable, "-m", "sixfold", *arguments)

    def run(
        self, *arguments: str, stdin: str | None = None, timeout_s: float = 0.0
    ) -> subprocess.CompletedProcess[str]:
        return self._hosts[0].run(*arguments, stdin=stdin or "")

    def writer_of(self, cluster: str) -> Connect:
        status = eventually("no status", lambda: self.json("status", "--cluster", cluster))
        _, port = host_and_port(status["endpoint"])
        return partial(self.dialect.connect, self._hosts[0].address, port, _CONNECT_S, self._password)

    def down(self) -> None:
        self._undoing.close()
