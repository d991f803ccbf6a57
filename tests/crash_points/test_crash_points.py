"""Both engines recover from a sample of the riskiest commits, and fail to without each rule."""

import subprocess
import sys

import pytest

from tests.harness.mounted_volume import needs_mount

pytestmark = needs_mount


def _run(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.crash_points", "--overtaking", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True)


@pytest.mark.long
@pytest.mark.parametrize("version", ["8.0", "8.4", "9.6"])
def test_mysql_recovers(version) -> None:
    done = _run("--engine-version", version, "--share", "0.1")
    assert done.returncode == 0, done.stdout


@pytest.mark.long
@pytest.mark.parametrize(("rule", "phase"), [("header-rule", "checkpoints"), ("index-rule", "indexes")])
def test_each_rule_is_needed(rule, phase) -> None:
    assert "FAILED: commit" in _run("--without", rule, "--phases", phase).stdout


@pytest.mark.timeout(600)
def test_postgres_recovers_new_unlogged_tables_and_a_dropped_database() -> None:
    done = _run("--engine=postgres", "--jobs=1", "--phases", "unlogged", "drop-database")
    assert done.returncode == 0, done.stdout


@pytest.mark.timeout(600)
def test_a_secondary_region_recovers_while_it_switches_timelines() -> None:
    done = _run("--engine=postgres", "--jobs=1", "--secondary", "--phases", "recoveries")
    assert done.returncode == 0, done.stdout


@pytest.mark.long
@pytest.mark.parametrize("volume", [(), ("--secondary",)], ids=["primary", "secondary"])
@pytest.mark.parametrize("version", ["15", "16", "17", "18"])
def test_postgres_recovers(version, volume) -> None:
    done = _run("--engine=postgres", "--engine-version", version, "--share", "0.2", *volume)
    assert done.returncode == 0, done.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("rule", "phase", "symptom"),
    [
        ("init-forks", "unlogged", "sequence"),
        ("sequences", "sequences", "repeats an ID"),
        ("placeholders", "drop-database", "PANIC"),
        ("placeholders", "brin", "Segmentation fault"),
        ("placeholders", "rollbacks", "invalid pages"),
    ],
)
def test_postgres_needs_each_preparation(rule, phase, symptom) -> None:
    printed = _run("--engine=postgres", "--without", rule, "--phases", phase).stdout
    assert symptom in printed.partition("FAILED: commit")[2], printed
