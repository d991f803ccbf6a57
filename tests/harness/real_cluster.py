"""A deployment of real processes on loopback. The command line starts it, injects faults, and repairs it."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from clients.deployment.cluster_status import status_of
from cluster.deployment_spec import DeploymentSpec
from cluster.engine import EngineName
from cluster.routing.ports import FIRST_FREE_PORT
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port
from runtime.pids import find, has_exited
from sixfold.display.status import status_object
from sixfold.local.layout import cluster_spec
from sixfold.testing.command_server import CommandServer
from tests.harness.dialects import (
    DIALECTS,
    ERRORS,
    Connect,
    Connection,
    damage,
    unequal_readers,
    version_under_test,
)
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until
from volume.ids import MAIN_VOLUME
from volume.limits import MIB

_DEADLINE_S: Final = 200.0
"""Longer than `sixfold up` waits, which then tells what is missing."""

_ROOT: Final = Path(__file__).parents[2]
_SEGMENT_BYTES: Final = 10_240 * MIB
_CONNECT_S: Final = 5
_PORTS: Final = FIRST_FREE_PORT + 6
"""The ports of `sixfold up`, and two for each of three added storage nodes."""

_servers: Final[list[CommandServer]] = []
"""This process's command server, once a test has needed it."""


class Cluster:
    """A deployment in its own data directory and port range, driven through the command line.

    The end of a `with` block stops it.
    """

    ALWAYS_FORKS = False
    """Its commands are forks of the command server outside pytest too."""

    def __init__(
        self,
        folder: Path,
        deadline_s: float = _DEADLINE_S,
        engine: EngineName = EngineName.POSTGRES,
        version: str = "",
    ) -> None:
        self.engine = EngineName(engine)
        self.version = version or version_under_test(self.engine)
        self.dialect = DIALECTS[self.engine]
        self._deadline_s = deadline_s
        self.folder = DataDirectory(folder / ".sixfold")
        self.port = free_ports(_PORTS)
        """Where the cluster endpoint listens; the other addresses follow."""
        self.dsn = f"host=127.0.0.1 port={self.port} user=sixfold dbname=main connect_timeout=5"
        """For PostgreSQL's drivers."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    def run(
        self, *arguments: str, stdin: str | None = None, timeout_s: float = 0.0
    ) -> subprocess.CompletedProcess[str]:
        """Under pytest, a command without input is a fork of the command server."""
        command = [sys.executable, "-m", "sixfold", *arguments]
        environment = {**os.environ, "PYTHONPATH": str(_ROOT), "SIXFOLD_CONTROL": ""}
        if installed := os.environ.get("SIXFOLD_TEST_COMMAND"):  # from a wheel (.ci/test-wheel)
            command, environment["PYTHONPATH"] = [installed, *arguments], ""
        elif (environment.pop("PYTEST_CURRENT_TEST", "") or self.ALWAYS_FORKS) and stdin is None:
            if not _servers:
                _servers.append(CommandServer(environment))
            if _servers[0].environment == environment:
                words = [os.fspath(each) for each in arguments]
                return _servers[0].run(words, self.folder.path.parent, timeout_s or self._deadline_s)
        return subprocess.run(
            command,
            cwd=self.folder.path.parent,
            env=environment,
            input=stdin or "",
            capture_output=True,
            text=True,
            timeout=timeout_s or self._deadline_s,
        )

    def must(self, *arguments: str, stdin: str | None = None) -> str:
        """Run a command that has to succeed. Returns what it prints."""
        result = self.run(*arguments, stdin=stdin)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def configure(self, *options: str, control: tuple[str, ...] = ()) -> None:
        """Before the first `up`: more words for the command lines of the db instance and the control plane."""
        spec = cluster_spec(self.port, _SEGMENT_BYTES, self.engine)
        by_role = {"instance": options, "control": (*control, *self.version_options)}
        processes = (replace(each, options=by_role.get(each.role, ())) for each in spec.processes)
        self.folder.make()
        self.folder.save(replace(spec, processes=tuple(processes)))

    def up(self, *options: str) -> None:
        self.must(
            "up",
            "--detach",
            "--base-port",
            str(self.port),
            "--engine",
            self.engine,
            *self.version_options,
            *options,
        )

    @property
    def version_options(self) -> list[str]:
        return [f"--engine-version={self.version}"] if self.version else []

    def down(self) -> None:
        self.run("down")

    def kill(self, target: str) -> None:
        self.must("faults", "kill", target)

    def pause(self, target: str) -> None:
        self.must("faults", "freeze", target)

    def resume(self, target: str) -> None:
        self.must("faults", "thaw", target)

    def start(self, target: str) -> None:
        self.must("faults", "restart", target)

    def kill_everything(self, pids: dict[str, int] | None = None) -> None:
        """kill -9, all at once. `pids`: as they were found before, when there is no time to ask."""
        self.kill_at_once([*self.agent_pids(), *(pids or self.pids()).values()])

    def kill_at_once(self, pids: list[int]) -> None:
        """kill -9. Returns when all have ended: on a busy machine that takes a while."""
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        self.until(lambda: all(map(has_exited, pids)))

    # Status

    def status(self) -> dict[str, Any]:
        """The output of `sixfold status --json`, without starting a process."""
        return status_object(status_of(self.folder, brief=False))

    def pids(self) -> dict[str, int]:
        return {each["id"]: each["pid"] for each in self.status()["processes"] if each["pid"]}

    def agent_pids(self) -> list[int]:
        """The agent's pid, if it runs. `status` does not list it, and it undoes the signals that a test sends."""
        return [alive.pid] if (alive := find(self.folder, self.spec().agent)) else []

    def spec(self) -> DeploymentSpec:
        return self.folder.load()

    def logs(self) -> dict[str, str]:
        """The event log and the standard error of each process, by its name."""
        found = {}
        for id in self.spec().ids:
            files = (self.folder.log_file(id), self.folder.stderr_file(id))
            found[id] = "".join(file.read_text(errors="replace") for file in files if file.exists())
        return found

    def all_copies_are_alike(self) -> bool:
        """Six segments of each group, none is uncertain, and all of a group are complete to the same LSN."""
        scls: dict[int, list[int]] = {}
        for segment in self.status()["segments"]:
            if segment["state"] == "uncertain":
                return False
            scls.setdefault(segment["group"], []).append(segment["scl"])
        return bool(scls) and all(len(each) == 6 and len(set(each)) == 1 for each in scls.values())

    def connect(self, address: str = "") -> Connection:
        """To the writer, or to HOST:PORT. With either engine, `execute` returns a cursor, and statements commit at once."""
        host, port = host_and_port(address) if address else ("127.0.0.1", self.port)
        connection: Connection = self.dialect.connect(host, port, _CONNECT_S)
        return connection

    def writer_of(self, cluster: str) -> Connect:
        return partial(self.connect, self.spec().endpoint_of(cluster))

    def instances_of(self, cluster: str = MAIN_VOLUME) -> dict[str, Connect]:
        return {each.id: partial(self.connect, each.sql) for each in self.spec().instances_of(cluster)}

    def answers(self) -> bool:
        try:
            with self.connect() as connection:
                connection.execute("SELECT 1")
        except ERRORS as error:
            if not self.dialect.is_gone(error):
                raise
            return False
        return True

    def damage(self, cluster: str = MAIN_VOLUME) -> list[str]:
        """The corruption that the engine's own checker finds on the writer."""
        return damage(self.writer_of(cluster))

    def unequal_readers(self, cluster: str = MAIN_VOLUME) -> list[str]:
        """Wait until all readers have the writer's rows and GTIDs. Returns what is still wrong. No client may write."""
        readers = self.instances_of(cluster)
        readers.pop(status_of(self.folder, cluster).writer, None)
        return unequal_readers(self.writer_of(cluster), readers, self._deadline_s)

    def until(self, condition: Callable[[], bool]) -> None:
        """`wait_until` with this cluster's timeout. A failure shows the status."""
        wait_until(condition, lambda: f"a condition; the status is {self.status()}", self._deadline_s, 0.2)


@contextmanager
def running(folder: Path, control: tuple[str, ...] = ()) -> Iterator[Cluster]:
    """`control`: more words for the command line of the control plane."""
    with Cluster(folder) as cluster:
        cluster.configure(control=control)
        cluster.up()
        yield cluster
