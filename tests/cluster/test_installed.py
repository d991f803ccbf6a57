"""Sixfold as users install it. Downloads the libraries and PostgreSQL."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.ports import free_ports
from tests.harness.wheel import build_wheel


@pytest.mark.nightly
def test_the_wheel_runs_a_cluster_beside_proto_plus(tmp_path: Path) -> None:
    environment = {**os.environ, "XDG_DATA_HOME": str(tmp_path / "data")}
    for name in ("PYTHONPATH", "SIXFOLD_DIR", "SIXFOLD_CLUSTER"):
        environment.pop(name, None)

    def run(*words: str | Path) -> str:
        return subprocess.check_output(words, cwd=tmp_path, env=environment, text=True)

    python, sixfold = tmp_path / "venv/bin/python", tmp_path / "venv/bin/sixfold"
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    wheel = build_wheel(tmp_path)
    run(sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", "proto-plus", wheel)
    run(python, "-c", "import sixfold.commands.up, proto; proto.Message")
    try:
        said = run(sixfold, "up", "--detach", "--set", "work_mem=7MB", "--base-port", str(free_ports(100)))
        assert "data/sixfold/postgresql-17/bin/psql" in said
        assert "7MB" in run(sixfold, "sql", "SHOW work_mem")
        # PostgreSQL finds time zones by a path that was written into the program when it was fetched.
        assert "09:00" in run(sixfold, "sql", "SELECT to_timestamp(0) AT TIME ZONE 'Asia/Tokyo'")
        run(sixfold, "sql", "CREATE EXTENSION vector")
    finally:
        run(sixfold, "down")
