"""The commands of the README and the tutorial work as printed, on the default ports of a private network."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.docs_links import shell_script
from tests.harness.own_network import own_network_or_skip
from tests.harness.wheel import ROOT

pytestmark = pytest.mark.long


def _run(script: str, cwd: Path) -> str:
    """Run a script in one shell, up to its first failure, and stop what it has left running. Returns its output."""
    settings = ("SIXFOLD_", "PG", "GIT_", "MAKE", "ARGS")  # the last two come from `make test-all`
    environment = {name: value for name, value in os.environ.items() if not name.startswith(settings)}
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
    environment["PYTHONPATH"] = str(ROOT)
    transcript = cwd / "transcript"
    with own_network_or_skip(), transcript.open("w") as output:
        try:
            done = subprocess.run(
                ["bash", "-evc", script],
                cwd=cwd,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=200,
            )
        finally:
            print(transcript.read_text())
            for spec in list(cwd.rglob("cluster.json")):
                subprocess.run(
                    [sys.executable, "-m", "sixfold", "down", "--dir", spec.parent], env=environment
                )
    assert done.returncode == 0
    return transcript.read_text()


def test_the_quick_start_of_the_readme(tmp_path: Path) -> None:
    (tmp_path / "Makefile").symlink_to(ROOT / "Makefile")
    (tmp_path / ".venv").symlink_to(sys.prefix)
    # `make` must neither reinstall the environment that runs this test, nor start the suite again.
    make = """make() {
        command make -o .venv/ready -o .venv/dev-ready $([ "$1" = test ] && echo --dry-run) "$@"
    }
    """
    script = shell_script(ROOT / "README.md")
    printed = _run(make + script, tmp_path)
    [url] = re.findall(r"postgresql://\S+", script)
    assert re.search(
        rf"# starts \S+\nSixfold is running. Connect with:\n.*psql.*\n  {re.escape(url)}\n", printed
    )
    assert "(1 row)" in printed and "Stopped" in printed and "-m pytest" in printed
    assert (tmp_path / ".sixfold/cluster.json").exists()


def test_the_tutorial(tmp_path: Path) -> None:
    printed = _run(shell_script(ROOT / "docs/start/tutorial.md"), tmp_path)
    assert re.search(r"pg_is_in_recovery *\n-+\n t\n", printed)
    assert re.findall(r"count *\n-+\n +(\d+)\n", printed) == ["1001", "1001", "1001", "1001", "1002"]
    assert re.findall(r"^cluster main .* writer (\w+)", printed, re.MULTILINE) == ["db1", "db2"]
    assert re.findall(r"^ id \| item \| (\w+) *$", printed, re.MULTILINE) == ["note", "price", "price"]
    assert re.search(r"feature/notes \(gone\)", printed) and "Deleted feature-notes-" in printed
    assert not (tmp_path / "sixfold-tutorial").exists()
