"""The commands that print or choose an engine, with both engines in one folder."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.long


def test_both_engines_share_a_directory_and_keep_their_data(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    try:
        cluster.must("up", "--detach", "--base-port", str(cluster.port), "--set", "work_mem=7MB")
        assert "mysql://sixfold@127.0.1.1" in cluster.must(
            "clusters", "create", "shop", "--engine", "aurora-mysql"
        )
        cluster.must("sql", "--cluster", "shop", "CREATE TABLE t (n int PRIMARY KEY) SELECT 1 AS n")
        before = datetime.now(UTC).isoformat()
        cluster.must("sql", "--cluster", "shop", "UPDATE t SET n = 2")
        past = cluster.run("sql", "--cluster", "shop", "--at", before, "TABLE t; DELETE FROM t")
        assert past.stdout.split() == ["n", "1"] and "ERROR 1792" in past.stderr
        assert (
            "applies only to PostgreSQL" in cluster.run("extensions", "reindex", "--cluster", "shop").stderr
        )

        cluster.must("down")
        cluster.up()
        assert "7MB" in cluster.must("sql", "SHOW work_mem")
        control = cluster.spec().control.address
        assert cluster.must("sql", "--control", control, "--cluster", "shop", "TABLE t").split() == ["n", "2"]
        assert json.loads(cluster.must("status", "--cluster", "shop", "--json"))["engine"] == "mysql"

        backup = str(tmp_path / "backup")
        cluster.must("backups", "enable", backup, "--cluster", "shop", "--wait")
        assert "answered a query" in cluster.must("backups", "verify", "--cluster", "shop")
        printed = cluster.must("restore", "--from", backup, "again")
        assert f"mysql://sixfold@{cluster.spec().endpoint_of('again')}" in printed
    finally:
        cluster.down()
