"""Both engines recover from a sample of the riskiest commits, and fail to without each rule."""

import subprocess
import sys

import pytest

from tests.harness.mounted_volume import needs_mount
from tests.harness.versions import by_version

pytestmark = needs_mount


def _run(*words: str) -> int:
    """Return the exit status. pytest captures the output, so the seed and the folder also show after a timeout."""
    return subprocess.call([sys.executable, "-m", "tests.crash_points", "--overtaking", *words])


@pytest.mark.parametrize("version", by_version("8.0", "8.4", "9.6"))
def test_mysql_recovers(version) -> None:
    assert _run("--engine-version", version, "--share", "0.03") == 0


@pytest.mark.nightly
@pytest.mark.parametrize(("rule", "phase"), [("header-rule", "checkpoints"), ("index-rule", "indexes")])
def test_each_rule_is_needed(rule, phase, capfd) -> None:
    _run("--without", rule, "--phases", phase)
    assert "FAILED: commit" in capfd.readouterr().out


@pytest.mark.timeout(600)
def test_postgres_recovers_new_unlogged_tables_and_a_dropped_database() -> None:
    assert _run("--engine=postgres", "--jobs=1", "--phases", "unlogged", "drop-database") == 0


@pytest.mark.timeout(600)
def test_a_secondary_region_recovers_while_it_switches_timelines() -> None:
    assert _run("--engine=postgres", "--jobs=1", "--secondary", "--phases", "recoveries") == 0


@pytest.mark.parametrize("volume", [(), ("--secondary",)], ids=["primary", "secondary"])
@pytest.mark.parametrize("version", by_version("15", "16", "17", "18"))
def test_postgres_recovers(version, volume) -> None:
    assert _run("--engine=postgres", "--engine-version", version, "--share", "0.05", *volume) == 0


@pytest.mark.nightly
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
def test_postgres_needs_each_preparation(rule, phase, symptom, capfd) -> None:
    _run("--engine=postgres", "--without", rule, "--phases", phase)
    printed = capfd.readouterr().out
    assert symptom in printed.partition("FAILED: commit")[2], printed
