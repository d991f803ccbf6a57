"""MySQL recovers from a sample of the commits that overtake pages, and fails to without either rule of the order."""

import subprocess
import sys

import pytest

from tests.harness.mounted_volume import needs_mount

pytestmark = [pytest.mark.long, needs_mount]


def _run(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.crash_points", "--overtaking", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize("version", ["8.0", "8.4", "9.6"])
def test_mysql_recovers(version) -> None:
    done = _run("--engine-version", version, "--share", "0.1")
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(("rule", "phase"), [("header-rule", "checkpoints"), ("index-rule", "indexes")])
def test_each_rule_is_needed(rule, phase) -> None:
    assert "FAILED: commit" in _run("--without", rule, "--phases", phase).stdout
