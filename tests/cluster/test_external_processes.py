"""Processes that users start themselves, with a machine of `python -m launcher` for the instances."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from launcher import pids
from launcher.data_directory import DataDirectory
from tests.harness.ports import free_ports
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long

_ROOT = Path(__file__).parents[2]
_MACHINE_HOST = "127.0.77.1"
"""The machine's instances listen at fixed ports, so it has an address of its own."""


@pytest.fixture
def control(tmp_path):
    """Start six storage nodes, a control plane and a machine, and yield the control plane's address."""
    port = free_ports(14)
    addresses = [f"127.0.0.1:{port + offset}" for offset in range(14)]
    with ExitStack() as stack:

        def start(module, id, *options):
            words = [sys.executable, "-m", module, "--id", id, "--dir", str(tmp_path / id), *options]
            stack.callback(stack.enter_context(subprocess.Popen(words, cwd=_ROOT)).terminate)

        nodes = []
        for n in range(1, 7):
            az = f"az{(n + 1) // 2}"
            start(
                "storage_node", f"s{n}", "--az", az, "--listen", addresses[n], "--metrics", addresses[7 + n]
            )
            nodes.append(f"--node=s{n},{az},{addresses[n]}")
        start("control_plane", "control", "--listen", addresses[0], "--metrics", addresses[7], *nodes)
        start("launcher", "machine1", "--az", "az1", "--host", _MACHINE_HOST, "--control", addresses[0])
        yield addresses[0]


def test_a_machine_starts_restarts_and_removes_instances(control, tmp_path):
    commands, machine = Cluster(tmp_path), DataDirectory(tmp_path / "machine1")
    wait_until(lambda: commands.run("instances", "add", "--control", control).returncode == 0, "a writer")
    with commands.connect(f"{_MACHINE_HOST}:5500") as writer:
        writer.execute("CREATE TABLE t AS SELECT 7 AS n")

    assert f"{_MACHINE_HOST}:5503" in commands.must("instances", "add", "--control", control)
    crashed = pids.find(machine, "db2").pid
    commands.kill_at_once([crashed])
    wait_until(lambda: pids.find(machine, "db2"), "the restart of db2")

    commands.must("instances", "remove", "db2", "--control", control)
    assert pids.find(machine, "db2") is None
    wait_until(lambda: not machine.data_dir("db2").exists(), "the removal of db2's directory")
    assert [each.id for each in machine.load().instances] == ["db1"]
