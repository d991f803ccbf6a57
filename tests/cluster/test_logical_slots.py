"""A logical replication slot continues across failovers and switchovers of a busy writer."""

import random
import re
from pathlib import Path

import pytest

from tests.harness.ledger import Ledger, Load, until_acknowledged
from tests.harness.real_cluster import Cluster

_TRANSFER = re.compile(r"table public\.ledger: INSERT: id\[bigint\]:(\d+)")


@pytest.mark.long
def test_a_slot_delivers_exactly_the_committed_rows(tmp_path: Path) -> None:
    cluster, delivered = Cluster(tmp_path), set[int]()

    def consume() -> None:
        with cluster.connect() as session:
            changes = session.execute("SELECT data FROM pg_logical_slot_get_changes('feed', NULL, NULL)")
            delivered.update(int(found[1]) for (data,) in changes if (found := _TRANSFER.match(data)))

    with cluster:
        cluster.up("--copies=1", "--readers", "1", "--set", "wal_level=logical")
        ledger = Ledger(cluster.connect)
        ledger.set_up()
        with cluster.connect() as session:
            session.execute("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
        load = Load(ledger, random.Random(0), rest_s=0.01)
        try:
            for is_planned in (False, True):
                until_acknowledged(ledger, 200)
                consume()
                until_acknowledged(ledger, 200)  # the old writer does not deliver these
                if is_planned:
                    cluster.must("failover")
                else:
                    cluster.kill(killed := cluster.status()["writer"])
                    cluster.until(lambda it=killed: cluster.status()["writer"] != it)
                    cluster.start(killed)
                cluster.until(lambda: all(each["state"] == "ok" for each in cluster.status()["instances"]))
            until_acknowledged(ledger, 200)
        finally:
            load.stop()
        consume()
        assert ledger.verify()
        assert delivered == ledger.acknowledged
