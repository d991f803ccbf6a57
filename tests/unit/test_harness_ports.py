"""Test runs that share a machine must not take the ports of each other's stopped programs."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.ports import free_ports

_MANY = "from tests.harness.ports import free_ports; print(*(free_ports(1) for _ in range(2000)))"


@pytest.mark.skipif(int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1)) > 8, reason="all parts may be locked")
def test_another_process_gets_other_ports():
    own = {free_ports(1) for _ in range(2000)}
    printed = subprocess.check_output([sys.executable, "-c", _MANY], cwd=Path(__file__).parents[2])
    assert own.isdisjoint(map(int, printed.split()))
