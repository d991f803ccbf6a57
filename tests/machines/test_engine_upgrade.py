"""Versions, extensions and a major upgrade on three encrypted machines."""

import json

import pytest

from clients.deployment.engines import fetch
from cluster.engine import EngineName
from cluster.engines.software import Software
from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import grow
from tests.harness.plaintext import MARK, places_with_mark

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900), needs_root]


def _series(host):
    instances = host.status().get("instances", [])
    return [each["engine_version"].partition(".")[0] for each in instances if each["state"] == "ok"]


def test_the_new_version_and_its_extensions_reach_every_machine(tmp_path):
    for series in ("17", "18"):  # the hosts cannot reach conda-forge
        fetch(EngineName.POSTGRES, Software(series, ("postgis",)))
    key = ("--master-key-file", str(tmp_path / "master.key"))
    with hosts(3, tmp_path / "logs") as (a, b, c):
        password = grow([a, b, c], "--engine-version", "17", "--readers", "1", *key, join_options=key)
        c.must("extensions", "add", "postgis")
        with connect([a, b, c], password) as session:
            session.execute("CREATE TABLE places AS SELECT %s::text AS name, ST_Point(3, 4) AS at", [MARK])
        assert json.loads(b.must("upgrade", "18", "--json"))["step"] == "done"
        poll_until(lambda: _series(c) == ["18"] * 3, "an instance of 18 on each machine", 120)
        poll_until(lambda: c.run("failover").returncode == 0, "a failover", 120)
        with connect([a, b, c], password) as session:
            found = session.execute("SELECT name, ST_Distance(at, ST_Point(0, 0)) FROM places").fetchall()
        assert found == [(MARK, 5)]
        assert not places_with_mark(a.home.parent)
