"""`when`, `diff`, `undo`, `restore-table` and an import, run on a machine that has joined."""

import json
from datetime import UTC, datetime

import pytest

from cluster.engine import EngineName
from runtime.network.addresses import host_and_port
from sixfold.engines import CLIENTS
from tests.harness.hosts import hosts, needs_root
from tests.harness.joining import create_deployment, join

pytestmark = [needs_root, pytest.mark.long]


@pytest.fixture(scope="module", params=list(EngineName))
def deployment(request):
    """Yield the engine, both hosts and the password."""
    logical = ("--set", "wal_level=logical") if request.param is EngineName.POSTGRES else ()
    with hosts(2) as (first, second):
        password = create_deployment(first, "--engine", request.param, *logical)
        join(first, second, "az2")
        yield request.param, first, second, password


def _count(host, table, cluster="main"):
    printed = host.must("sql", "--cluster", cluster, f"SELECT concat('n=', count(*)) AS counted FROM {table}")
    return int(printed.partition("n=")[2].split()[0])


def test_a_mistake_is_found_and_undone(deployment) -> None:
    _, _, host, _ = deployment
    host.must("sql", "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    since = datetime.now(UTC).isoformat()
    host.must("sql", "DELETE FROM t")
    host.must("sql", "INSERT INTO t VALUES (3)")
    found = json.loads(host.must("when", "SELECT count(*) FROM t WHERE id < 3", "--since", since, "--json"))
    span = ("--at", found["old"]["time"], "--to", found["new"]["time"])
    assert [each["deleted"] for each in json.loads(host.must("diff", *span, "--json"))["tables"]] == [2]
    host.must("undo", *span, "--apply", "--all-transactions")
    host.must("restore-table", "t", "--at", since, "--as", "earlier")
    assert (_count(host, "t"), _count(host, "earlier")) == (3, 2)


def test_an_import_follows_its_source_until_the_cut_over(deployment) -> None:
    engine, first, host, password = deployment
    host.must("sql", "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    _, port = host_and_port(host.status()["endpoint"])
    url = f"{CLIENTS[engine].URL_SCHEME}://sixfold@{first.address}:{port}/main"
    host.must("import", "shop", "--from", url, env={"SIXFOLD_SOURCE_PASSWORD": password})
    host.must("sql", "INSERT INTO orders VALUES (2)")
    assert json.loads(host.must("cut-over", "shop", "--json"))["equal"]
    assert _count(host, "orders", "shop") == 2
    assert {each["runs_in"] for each in json.loads(host.must("operations", "--json"))} == {"worker"}
