"""The fork server, with real processes."""

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from launcher.fork_server import ForkedProcess, ForkServer
from runtime import pids
from tests.harness.waiting import wait_until

_ENDPOINTS = [sys.executable, "-P", "-m", "endpoints"]


class World:
    """A fork server, and the processes that it has started."""

    def __init__(self, folder: Path) -> None:
        self.fork_server = ForkServer()
        self.folder = folder
        self.output = folder / "output"
        self.until_ready()

    def until_ready(self) -> None:
        wait_until(self.fork_server.is_ready, "the fork server", 60)

    def run(self, *words: str) -> ForkedProcess:
        with self.output.open("ab") as output:
            return self.fork_server.run(list(words), self.folder, output.fileno())

    def serve(self) -> ForkedProcess:
        """Start a process that runs until it is killed."""
        return self.run(*_ENDPOINTS, "--id", "e", "--dir", str(self.folder), "--control", "127.0.0.1:1")


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path)
    yield world
    world.fork_server.close()


def test_a_fork_runs_its_command_line(world: World) -> None:
    helping = world.run(*_ENDPOINTS, "--help")
    assert helping.wait() == 0
    assert world.output.read_text().startswith("usage: python -m endpoints")


def test_a_fork_shows_its_command_line_and_has_its_own_session(world: World) -> None:
    serving = world.serve()
    while (words := _words(serving.pid))[3:4] != ["endpoints"]:
        assert serving.poll() is None
    assert words[:8] == [*_ENDPOINTS, "--id", "e", "--dir", str(world.folder)]
    assert os.getsid(serving.pid) == serving.pid
    os.kill(serving.pid, signal.SIGKILL)
    assert serving.wait() == -signal.SIGKILL


def test_other_programs_can_be_started_as_well(world: World) -> None:
    program = "import os, sys; print(os.getcwd()); sys.exit(3)"
    assert world.run(sys.executable, "-S", "-c", program).wait() == 3
    assert world.output.read_text() == f"{world.folder}\n"


def test_a_killed_fork_server_is_replaced(world: World) -> None:
    serving = world.serve()
    os.kill(world.fork_server.pid, signal.SIGKILL)
    while serving.poll() is None and not pids.has_exited(world.fork_server.pid):
        pass
    world.until_ready()
    assert world.run(*_ENDPOINTS, "--help").wait() == 0
    assert not pids.has_exited(serving.pid), "it goes on"
    os.kill(serving.pid, signal.SIGKILL)


def _words(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")
