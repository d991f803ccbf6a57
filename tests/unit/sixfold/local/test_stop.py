"""Stopping a deployment returns only when its processes have exited."""

import subprocess
import sys

import pytest

from runtime import pids
from runtime.data_directory import DataDirectory
from sixfold.local.layout import cluster_spec
from sixfold.local.stop import kill_moved, stop
from tests.harness.ports import free_ports

# The kernel needs longer to free this memory than `stop` waits between two checks.
_SLOW_TO_EXIT = """
import mmap, signal
regions = [mmap.mmap(-1, 16 << 20, flags=mmap.MAP_SHARED | mmap.MAP_POPULATE) for _ in range(32)]
print(flush=True)
signal.pause()
"""


@pytest.mark.parametrize(("action", "is_moved"), [(stop, False), (stop, True), (kill_moved, True)])
def test_it_waits_for_a_process_that_is_slow_to_exit(tmp_path, action, is_moved):
    folder = DataDirectory(tmp_path / "original")
    folder.make()
    folder.save(cluster_spec(free_ports(42)))
    words = [sys.executable, "-c", _SLOW_TO_EXIT, "--id", "s1", "--dir", folder.data_dir("s1")]
    with subprocess.Popen(words, cwd=folder.path, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            if is_moved:
                folder = DataDirectory(folder.path.rename(tmp_path / "moved"))
            action(folder, folder.load())
            assert pids.has_exited(process.pid)
        finally:
            process.kill()
