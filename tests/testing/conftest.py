"""Runs programs that create temporary clusters, and finds their leftovers."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from tests.testing.suites import Suite

_ROOT: Final = Path(__file__).parents[2]


class Programs:
    """Starts Python programs with their own temporary directory, and finds what they leave there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.started: list[subprocess.Popen[str]] = []

    def start(self, *words: str, **variables: str) -> subprocess.Popen[str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        own = {"TMPDIR": str(self.folder), "PYTHONPATH": str(_ROOT), "TTY_COMPATIBLE": "0"}
        process = subprocess.Popen(
            # Below a background job of a shell, SIGINT would be ignored.
            ["env", "--default-signal", sys.executable, "-m", *words],
            cwd=self.folder,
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


@pytest.fixture
def suite(programs: Programs, tmp_path_factory: pytest.TempPathFactory) -> Suite:
    return Suite(programs, tmp_path_factory.mktemp("suite"))
