"""`when`, `diff`, `undo` and `restore-table` on a real cluster of each engine. tests/history/ has the variants."""

import json
import os
import shlex
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count, takewhile

import pytest

from clients.deployment.control_client import ControlClient
from cluster.engine import EngineName
from sixfold.temporary.commands import SIXFOLD
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.busy_histories import execute
from tests.harness.console_http import link_of, send, sign_in
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.usefixtures("shared_deployment")

_only_postgres = pytest.mark.parametrize("deployment", [EngineName.POSTGRES], indirect=True)

_SHOP = [
    "DROP TABLE IF EXISTS orders, customers, customers_old",
    "CREATE TABLE customers (id int PRIMARY KEY, name text)",
    "CREATE TABLE orders (id serial PRIMARY KEY, customer int, weight float4, CONSTRAINT heavy CHECK (weight > 0),"
    " CONSTRAINT buyer FOREIGN KEY (customer) REFERENCES customers (id) ON DELETE CASCADE)",
    "CREATE INDEX by_weight ON orders (weight)",
    "INSERT INTO customers VALUES (1, 'Ann'), (2, 'Bob')",
    "INSERT INTO orders (customer, weight) VALUES (1, 1.2345678), (1, 2), (2, 3)",
]


@pytest.fixture(scope="module")
def mysql_deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("undo"), deadline_s=600, engine=EngineName.MYSQL)
    try:
        cluster.up("--set", "binlog_group_commit_sync_delay=50000")  # so that commits share a flush
        yield cluster
    finally:
        cluster.down()


@pytest.fixture(params=list(EngineName))
def deployment(request: pytest.FixtureRequest) -> Cluster:
    return request.getfixturevalue("reused" if request.param is EngineName.POSTGRES else "mysql_deployment")


def _connect(cluster: Cluster):
    scheme = "mysql" if cluster.engine is EngineName.MYSQL else "postgresql"
    return DRIVERS[cluster.engine].connect(f"{scheme}://sixfold@127.0.0.1:{cluster.port}/main")


@pytest.fixture
def session(deployment: Cluster) -> Iterator:
    with closing(_connect(deployment)) as opened:
        execute(opened, *_SHOP)
        yield opened
    assert _names(deployment, "-at-") == []


def _now() -> str:
    return datetime.now(UTC).isoformat()


def _names(cluster: Cluster, part: str) -> list[str]:
    with ControlClient(cluster.spec().control.address) as client:
        return [volume.name for volume in client.describe() if part in volume.name]


def _commit_together(cluster: Cluster, statements: Sequence[str]) -> None:
    ready = threading.Barrier(len(statements), timeout=60)

    def commit(statement: str) -> None:
        with closing(_connect(cluster)) as client:
            if cluster.engine is EngineName.POSTGRES:
                execute(client, "SET commit_delay = 100000; SET commit_siblings = 0")
            execute(client, "BEGIN", statement)
            ready.wait()
            execute(client, "COMMIT")

    with ThreadPoolExecutor(len(statements)) as clients:
        list(clients.map(commit, statements))


@_only_postgres
def test_a_cascade_is_undone_and_a_later_commit_stays(deployment: Cluster, session) -> None:
    before = _now()
    execute(session, "DELETE FROM customers WHERE id = 1")
    span = ("--at", before, "--to", _now())
    execute(session, "INSERT INTO orders (customer) VALUES (2)")
    done = json.loads(deployment.must("undo", *span, "--apply", "--all-transactions", "--json"))
    assert (done["rows"], _names(deployment, "before-undo")) == (3, [done["snapshot"]])
    assert rows(session, "SELECT customer FROM orders ORDER BY id") == [(1,), (1,), (2,), (2,)]


@pytest.mark.long
def test_the_printed_undo_keeps_the_commits_that_share_the_flush(deployment: Cluster, session) -> None:
    since, others = _now(), ["INSERT INTO orders (customer) VALUES (2)"] * 5
    _commit_together(deployment, [*others[:2], "DELETE FROM orders WHERE id = 1", *others[2:]])
    found = json.loads(
        deployment.must("when", "SELECT count(*) FROM orders WHERE id = 1", "--since", since, "--json")
    )
    assert found["transactions"]["committed"] > 1
    deployment.must("sql", stdin=deployment.must("undo", "--transaction", found["transaction"]["id"]))
    assert rows(session, "SELECT count(*) FROM orders") == [(3 + len(others),)]


@pytest.mark.long
def test_a_migration_is_refused_with_a_copy_and_then_undone(deployment: Cluster, session) -> None:
    before, snapshots = _now(), _names(deployment, "before-undo")
    execute(session, "ALTER TABLE customers DROP name", "DROP TABLE orders")
    undo = ("undo", "--at", before, "--to", _now(), "--apply", "--max-transactions", "2", "--json")
    execute(session, "ALTER TABLE customers RENAME TO clients")

    refused = deployment.run(*undo)
    assert (refused.returncode, _names(deployment, "before-undo")) == (1, snapshots), refused.stderr
    *_, obstacle, _, copy, _ = refused.stderr.splitlines()
    deployment.must(*shlex.split(copy)[1:])
    assert rows(session, "SELECT name FROM customers_old ORDER BY id") == [("Ann",), ("Bob",)]

    execute(session, "DROP TABLE customers_old", obstacle.partition("Run: ")[2])
    assert json.loads(deployment.must(*undo))["transactions"] == {"committed": 2, "is_exact": True}
    assert deployment.must("diff", "--at", before, "--exit-code").endswith("No differences.\n")


@pytest.mark.long
@_only_postgres
def test_the_consoles_undo_can_be_repeated_after_the_writer_is_killed(deployment: Cluster, session) -> None:
    """A client inserts into the same table all the time."""
    headers, since_s = sign_in(deployment, link_of(deployment)), time.time()
    execute(session, "UPDATE customers SET name = 'wrong'")
    error, stop, acknowledged = DRIVERS[deployment.engine].error, threading.Event(), set()

    def do(action: str, **fields):
        return send(deployment, f"/console/do/{action}", {"cluster": "main", **fields}, headers)[:2]

    def ask(statement: str) -> list:
        with closing(_connect(deployment)) as other:
            return [tuple(each) for each in rows(other, statement)]

    def write() -> None:
        for id in takewhile(lambda _: not stop.wait(0.1), count(3)):
            with suppress(error), closing(_connect(deployment)) as client:
                execute(client, f"INSERT INTO customers VALUES ({id}, 'later')")
                acknowledged.add((id, "later"))

    old_rows = "SELECT name FROM customers WHERE id <= 2 ORDER BY id"
    found = do("when", sql="SELECT name FROM customers WHERE id = 1", time_s=since_s)[1]
    undo = partial(
        do, "undo", transaction=found["transaction"]["id"], number=do("state")[1]["cluster"]["number"]
    )
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(stop.set)
        writing = pool.submit(write)
        execute(session, "BEGIN")
        execute(session, "SELECT * FROM customers WHERE id = 2 FOR UPDATE")
        undoing = pool.submit(undo)
        deployment.until(lambda: bool(ask("SELECT 1 FROM pg_locks WHERE NOT granted")))
        deployment.must("faults", "kill", "writer", "--wait")
        assert undoing.result()[0] != 200
        assert ask(old_rows) == [("wrong",), ("wrong",)]
        assert undo()[1]["rows"] == 2
    writing.result()
    assert ask(old_rows) == [("Ann",), ("Bob",)]
    assert acknowledged and acknowledged <= set(ask("SELECT * FROM customers"))


@pytest.mark.long
@_only_postgres
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_no_signal_leaves_a_clone(deployment: Cluster, number: int) -> None:
    words = [*SIXFOLD, "diff", "--dir", str(deployment.folder.path), "--at", _now()]
    with subprocess.Popen(
        words,
        start_new_session=True,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # background jobs ignore it
    ) as command:
        deployment.until(lambda: bool(_names(deployment, "-at-")))
        os.killpg(command.pid, number)
        assert "Traceback" not in command.communicate()[1]
        assert command.returncode != 0
    deployment.until(lambda: not _names(deployment, "-at-"))
