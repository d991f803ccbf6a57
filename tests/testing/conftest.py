"""Runs programs that create temporary clusters, and finds their leftovers."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from sixfold.testing import Cluster, temporary_cluster
from tests.testing.suites import Suite

_ROOT: Final = Path(__file__).parents[2]
_ROLE: Final = {
    "postgres": "CREATE ROLE app LOGIN; GRANT ALL ON t TO app",
    "mysql": "CREATE USER app; GRANT ALL ON main.* TO app",
}


class Programs:
    """Starts Python programs with their own temporary directory, and finds what they leave there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.started: list[subprocess.Popen[str]] = []

    def start(self, *words: str, cwd: Path | None = None, **variables: str) -> subprocess.Popen[str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        own = {"TMPDIR": str(self.folder), "PYTHONPATH": str(_ROOT), "TTY_COMPATIBLE": "0"}
        process = subprocess.Popen(
            # Below a background job of a shell, SIGINT would be ignored.
            ["env", "--default-signal", sys.executable, "-m", *words],
            cwd=cwd or self.folder,
            env=inherited | own | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.started.append(process)
        return process

    def leftovers(self) -> list[str]:
        """Files, mounts and processes."""
        lines = [str(path) for path in self.folder.iterdir() if not path.name.startswith("pytest-of-")]
        for file in (Path("/proc/self/mounts"), *Path("/proc").glob("[0-9]*/cmdline")):
            with suppress(OSError):
                lines += file.read_text(errors="replace").splitlines()
        return [line for line in lines if f"{self.folder}/" in line]


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    programs = Programs(tmp_path)
    yield programs
    for process in programs.started:
        with process:
            process.kill()


@pytest.fixture(scope="session")
def _deployments() -> Iterator[Callable[[str], Cluster]]:
    @cache
    def start(engine: str) -> Cluster:
        main = stack.enter_context(temporary_cluster("--engine", engine, "--copies", "1"))
        main.run("sql", stdin=f"CREATE TABLE t AS SELECT 1 AS n; {_ROLE[engine]};")
        main.run("snapshots", "create", "monday")
        return main

    with ExitStack() as stack:
        yield start


@pytest.fixture
def running(_deployments) -> Iterator[Callable[[str], Cluster]]:
    """Returns `main` of this process's deployment of an engine. Other clusters are deleted after the test.

    It has the table t with the value 1, the role app and the snapshot monday, and a test must leave it so.
    """
    mains: dict[str, Cluster] = {}
    yield lambda engine: mains.setdefault(engine, _deployments(engine))
    for main in mains.values():
        for entry in json.loads(main.run("clusters", "--json")):
            if entry["kind"] == "cluster" and entry["name"] != main.name:
                main.run("clusters", "delete", entry["name"], "--yes")


@pytest.fixture
def suite(programs: Programs, tmp_path_factory: pytest.TempPathFactory) -> Suite:
    return Suite(programs, tmp_path_factory.mktemp("suite"))
