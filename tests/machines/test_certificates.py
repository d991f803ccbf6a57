"""Regions with different CAs trust each other."""

import json

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import create_deployment

pytestmark = [pytest.mark.long, needs_root]


def _token(host):
    return json.loads(host.must("tokens", "create", "region", "--role", "admin", "--json"))["token"]


def _has_met(host):
    return all(each["state"] == "ok" for each in json.loads(host.must("regions", "--json"))["members"])


def test_regions_with_different_cas_switch_over(tmp_path):
    backup = str(tmp_path / "backup")
    with hosts(2, tmp_path / "logs") as (east, west):
        password = create_deployment(east, "--readers", "0")
        east.must("backups", "enable", backup)
        follow = (
            "regions",
            "follow",
            east.address,
            "--from",
            backup,
            "--own-url",
            west.address,
            "--name",
            "west",
        )
        assert "requires SIXFOLD_TOKEN" in west.run(*follow).stderr
        token = _token(east)
        west.must(
            *follow, "--primary-name", "east", env={"SIXFOLD_TOKEN": token, "SIXFOLD_PASSWORD": password}
        )
        west.must("regions", "token", "east", stdin=token)
        assert create_deployment(west) == password
        poll_until(lambda: "regions token west" in east.must("regions", "--json"), "the hint", 60)
        east.must("regions", "token", "west", stdin=_token(west))
        poll_until(lambda: _has_met(east) and _has_met(west), "the regions to meet", 60)
        with connect([east], password) as connection:
            connection.execute("CREATE TABLE t AS SELECT 1 AS n")
        west.must("regions", "switchover")
        with poll_until(lambda: _writer(west, password), "the new primary", 60) as connection:
            assert connection.execute("INSERT INTO t SELECT n + 1 FROM t RETURNING n").fetchone() == (2,)
        poll_until(lambda: _has_met(east), "the old primary to follow", 60)

        assert "other regions log in" in east.run("security", "rotate-passwords").stderr
        new_hash = json.loads(east.must("security", "rotate-ca", "--json"))["ca_hash"]
        west.must("regions", "token", "east", stdin=f"{token.partition('.')[0]}.{new_hash}")
        poll_until(lambda: _has_met(east) and _has_met(west), "the regions to meet again", 60)
        east.must("regions", "switchover")
        poll_until(lambda: _writer(east, password), "the first primary", 60).close()


def _writer(host, password):
    try:
        return connect([host], password)
    except psycopg.OperationalError:
        return None
