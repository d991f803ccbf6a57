"""After a swap of two clusters' names, each address leads to the cluster that has its name."""

import json
from contextlib import suppress

import pytest

from cluster.engine import EngineName
from runtime.network.addresses import host_and_port
from tests.harness.dialects import DIALECTS, ERRORS

pytestmark = pytest.mark.long


def test_clients_follow_the_name(cluster, rds):
    engine = EngineName.POSTGRES
    live, following, old = (f"{name}-{engine}" for name in ("live", "next", "old"))

    def connect(address):
        return DIALECTS[engine].connect(*host_and_port(address), 10)

    def release_in(session):
        with suppress(*ERRORS):
            return session.execute("SELECT n FROM releases").fetchone()[0]

    def release_at(address):
        with suppress(*ERRORS), connect(address) as session:
            return release_in(session)

    def addresses(name):
        return [
            each["address"] for each in json.loads(cluster.must("endpoints", "--cluster", name, "--json"))
        ]

    def rename(name, new):
        rds.modify_db_cluster(DBClusterIdentifier=name, NewDBClusterIdentifier=new)

    cluster.must("clusters", "create", live, "--engine", engine, "--gateway")
    cluster.must("sql", "--cluster", live, "CREATE TABLE releases AS SELECT 1 AS n")
    cluster.must("clone", following, "--cluster", live)
    cluster.must("sql", "--cluster", following, "UPDATE releases SET n = 2")
    for name in (live, following):
        cluster.must("endpoints", "add", "reports", "--cluster", name)
    kept = addresses(live)

    with connect(kept[0]) as session:
        rename(live, old)
        cluster.until(lambda: {release_at(each) for each in addresses(old)} == {1})
        assert {release_in(session), *map(release_at, kept)} == {None}
    rename(following, live)
    cluster.until(lambda: {release_at(each) for each in kept} == {2})
    for name in (live, old):
        cluster.must("clusters", "delete", name)
