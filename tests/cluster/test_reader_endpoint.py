"""The reader endpoint leads to the writer only in a cluster without readers."""

import json
from contextlib import suppress

import pytest

from cluster.engine import EngineName
from runtime.network.addresses import host_and_port
from sixfold.testing.drivers import DRIVERS
from tests.harness.dialects import ERRORS
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.long


@pytest.fixture(params=list(EngineName))
def cluster(request, tmp_path):
    made = Cluster(tmp_path, engine=request.param)
    try:
        made.up("--copies", "1", "--readers", "0")
        yield made
    finally:
        made.down()


def _role(cluster, session) -> str:
    with suppress(*ERRORS):
        return "reader" if session.execute(DRIVERS[cluster.engine].is_reader).fetchone()[0] else "writer"
    return ""


def _role_at(cluster, address: str) -> str:
    with suppress(*ERRORS), cluster.dialect.connect(*host_and_port(address), 2) as session:
        return _role(cluster, session)
    return ""


def test_no_session_reaches_the_writer_while_the_cluster_has_a_reader(cluster):
    endpoint = f"127.0.0.1:{cluster.port + 1}"
    cluster.until(lambda: _role_at(cluster, endpoint) == "writer")
    with cluster.connect(endpoint) as early:
        cluster.must("instances", "add")
        cluster.until(lambda: not _role(cluster, early))
    assert _role_at(cluster, endpoint) == "reader"

    both = json.loads(cluster.must("endpoints", "add", "both", "--only=db1", "--only=db2", "--json"))
    cluster.kill("db2")
    cluster.until(lambda: _role_at(cluster, both["address"]) == "writer")
    assert not _role_at(cluster, endpoint)
    assert not _role_at(cluster, f"127.0.0.2:{cluster.port}")

    cluster.must("instances", "remove", "db2")
    cluster.until(lambda: _role_at(cluster, endpoint) == "writer")
