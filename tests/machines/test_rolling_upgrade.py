"""Three machines move from the previous release to this one under load, as in `make stress NAME=rolling-upgrade`."""

import subprocess
import sys

import pytest

from tests.harness.chaos.machine import ROOT
from tests.harness.hosts import needs_root
from tests.harness.old_releases import is_in_history
from tests.machines.upgrade_machines import RELEASE


@needs_root
@pytest.mark.skipif(not is_in_history(RELEASE), reason="needs the git history")
@pytest.mark.timeout(2400)
def test_no_row_is_lost_and_each_release_serves_the_other():
    assert subprocess.run([sys.executable, "-m", "tests.machines.upgrade_machines"], cwd=ROOT).returncode == 0
