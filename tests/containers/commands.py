"""Tests clones, point-in-time queries and new readers of the cluster in containers, with the command line on the host."""

import os
import subprocess
import sys
from datetime import UTC, datetime


def try_commands(variables: dict[str, str]) -> None:
    def sixfold(*words: str) -> str:
        environment = os.environ | variables
        printed = subprocess.check_output(
            [sys.executable, "-m", "sixfold", *words], env=environment, text=True
        )
        if words[0] != "sql":
            print(f"$ sixfold {' '.join(words)}\n{printed}", end="", flush=True)
        return printed

    def word(*where: str) -> str:
        return sixfold("sql", *where, "TABLE said").split()[2]

    sixfold("sql", "DROP TABLE IF EXISTS said; CREATE TABLE said AS SELECT 'old' AS word")
    sixfold("snapshots", "create", "kept")
    before = datetime.now(UTC).isoformat()
    sixfold("sql", "UPDATE said SET word = 'new'")
    sixfold("clone", "dev")
    sixfold("instances", "add", "--cluster", "dev")
    assert word("--cluster", "dev", "--reader") == "new"
    sixfold("failover", "--cluster", "dev")
    sixfold("restore", "kept", "again")
    assert word("--cluster", "again") == word("--at", before) == "old"
    reader = sixfold("instances", "add", "--az", "az3").removeprefix("Added reader ").split()[0]
    assert word("--instance", reader) == "new"
    sixfold("instances", "remove", reader)
    sixfold("backtrack", before)
    assert (word(), word("--cluster", "dev")) == ("old", "new")
    for name in ("dev", "again"):
        sixfold("clusters", "delete", name)
    sixfold("snapshots", "delete", "kept")
    assert "dev" not in sixfold("clusters")
