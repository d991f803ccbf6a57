"""A reader without clients skips a bulk load, and returns by itself with all rows."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from cluster.engine import EngineName
from db_instance.roles.load_skipping import SKIP_S_MAX, UNUSED_S
from runtime.network.addresses import host_and_port
from sixfold.testing.drivers import DRIVERS
from tests.harness.dialects import ERRORS
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.long

_BATCH_ROWS = 4096
_BATCH_S_MAX = 0.8
"""A batch has about 8 MB of log. If it takes longer, the reader does not count it as a load."""

_BATCH_S_MIN = 0.4
"""A faster load only costs more."""

_ROWS = "SELECT count(*), sum(id) FROM t"


@pytest.fixture(scope="module", params=list(EngineName))
def deployment(request, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("skipping"), deadline_s=120, engine=request.param) as made:
        made.up("--copies=1", "--readers=1")
        with made.connect() as writer:
            writer.execute("CREATE TABLE numbers (n int PRIMARY KEY)")
            writer.execute(f"INSERT INTO numbers VALUES {','.join(f'({n})' for n in range(_BATCH_ROWS))}")
        yield made


@pytest.fixture
def cluster(deployment):
    """The table `t` is empty, and the reader is in service."""
    with deployment.connect() as writer:
        writer.execute("DROP TABLE IF EXISTS t")
        writer.execute("CREATE TABLE t (id bigint PRIMARY KEY, body text)")
    deployment.until(
        lambda: [instance["state"] for instance in deployment.status()["instances"]] == ["ok", "ok"]
    )
    assert deployment.unequal_readers() == []
    return deployment


@contextmanager
def _loading(cluster):
    """Insert rows until the block is left. Yields a list with the time of each commit."""
    stop, batches = threading.Event(), []

    def load():
        with cluster.connect() as writer:
            (first,) = writer.execute("SELECT coalesce(max(id) + 1, 0) FROM t").fetchone()
            due_s = 0.0
            while not stop.wait(due_s - time.monotonic()):
                due_s = time.monotonic() + _BATCH_S_MIN
                start = first + len(batches) * _BATCH_ROWS
                writer.execute(f"INSERT INTO t SELECT {start} + n, repeat('x', 1900) FROM numbers")
                batches.append(time.monotonic())

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(load)
        try:
            yield batches
        finally:
            stop.set()
        running.result()


def _reader(cluster):
    return next(each for each in cluster.status()["instances"] if each.get("role") == "reader")


def _is_too_slow(batches):
    return len(batches) > 5 and batches[-1] - batches[-6] > 5 * _BATCH_S_MAX


def _until_reader_skips(cluster, batches):
    cluster.until(lambda: _reader(cluster)["stands_by"] or (len(batches) > 15 and _is_too_slow(batches)))
    if not _reader(cluster)["stands_by"]:
        pytest.skip("this machine is too busy for a bulk load")


def _rows(connect):
    with connect() as connection:
        return connection.execute(_ROWS).fetchone()


def _first_session(cluster, address):
    """The endpoint must call the reader back. Otherwise that would skip the load for longer than this waits."""
    return cluster.dialect.connect(*host_and_port(address), int(SKIP_S_MAX / 2))


def _first_answer(cluster, connect):
    answers = []

    def answers_now():
        with suppress(*ERRORS):
            answers.append(_rows(connect))
        return bool(answers)

    cluster.until(answers_now)
    return answers[0]


def test_the_reader_returns_with_the_loaded_rows(cluster):
    with _loading(cluster) as batches:
        _until_reader_skips(cluster, batches)
        assert "loading data" in cluster.must("status")
        committed = len(batches) * _BATCH_ROWS
        with _first_session(cluster, f"127.0.0.1:{cluster.port + 1}") as session:
            assert session.execute(DRIVERS[cluster.engine].is_reader).fetchone()[0]
            assert session.execute(_ROWS).fetchone()[0] >= committed
    reader = cluster.instances_of()[_reader(cluster)["id"]]
    assert _first_answer(cluster, reader)[0] >= committed
    cluster.until(lambda: _rows(reader) == _rows(cluster.connect))
    with cluster.connect() as writer:
        writer.execute("DELETE FROM t WHERE id = 5")
    cluster.until(lambda: _rows(reader) == _rows(cluster.connect) and not _reader(cluster)["stands_by"])


def test_a_reader_that_skips_can_take_over(cluster):
    reader, writer = _reader(cluster)["id"], cluster.status()["writer"]
    with suppress(*ERRORS), _loading(cluster) as batches:
        _until_reader_skips(cluster, batches)
        cluster.kill(writer)
    assert _first_answer(cluster, cluster.connect)[0] >= len(batches) * _BATCH_ROWS
    assert cluster.status()["writer"] == reader
    cluster.start(writer)


def _stays_during_a_load(cluster, on_poll):
    """The load lasts until it is larger, and the reader older, than skipping needs."""
    reader, polls = _reader(cluster)["id"], []
    skipped = cluster.logs()[reader].count("reader.skips_load")

    def has_lasted():
        polls.append(on_poll())
        return len(batches) >= 10 and len(polls) > 8 * UNUSED_S

    with _loading(cluster) as batches:
        cluster.until(has_lasted)
    return cluster.logs()[reader].count("reader.skips_load") == skipped


def test_short_sessions_keep_the_reader_in_service(cluster):
    reader = cluster.instances_of()[_reader(cluster)["id"]]
    assert _stays_during_a_load(cluster, lambda: reader().close())


@pytest.mark.parametrize("deployment", [EngineName.POSTGRES], indirect=True)
def test_a_synchronous_standby_stays_in_service(cluster):
    with cluster.connect() as writer:
        writer.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
        writer.execute("SELECT pg_reload_conf()")
        try:
            assert _stays_during_a_load(cluster, lambda: None)
        finally:
            writer.execute("ALTER SYSTEM RESET synchronous_standby_names")
            writer.execute("SELECT pg_reload_conf()")
