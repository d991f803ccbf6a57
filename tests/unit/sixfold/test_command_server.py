"""Commands that are forks of the command server have their own output and exit status."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from runtime import pids
from sixfold import __version__
from sixfold.testing.command_server import CommandServer
from tests.harness.waiting import wait_until


def test_each_command_has_its_result_and_none_outlives_its_caller(tmp_path):
    os.mkfifo(tmp_path / "never")
    waiting = ["clone", "dev", "--prepare", "never", "--control", "127.0.0.1:9"]
    with closing(CommandServer(dict(os.environ))) as server, ThreadPoolExecutor(3) as pool:
        done = list(pool.map(lambda it: server.run([it], tmp_path, 60), ("--version", "status", "fly")))
        assert [each.returncode for each in done] == [0, 1, 2]
        assert (done[0].stdout, "no deployment" in done[1].stderr) == (f"sixfold {__version__}\n", True)
        late, abandoned = (server.start(waiting, tmp_path) for _ in range(2))
        with pytest.raises(subprocess.TimeoutExpired):
            late.result(0.01)
        assert late.wait() == -9
    assert abandoned.result().returncode == -1
    wait_until(lambda: pids.has_exited(abandoned.fork.pid), "the exit of the abandoned command")
