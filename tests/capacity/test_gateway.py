"""PostgreSQL's gateway when the writer crashes: which sessions survive, and which errors the others get."""

import psycopg
import pytest

from endpoints.gateway.postgres.messages import HEAD, OPENING, message
from tests.capacity.gateway_tools import GatewayCluster, RawClient, pid_of, value
from tests.harness.shared_deployment import reset


@pytest.fixture(scope="module")
def cluster(shared_deployment):
    cluster = GatewayCluster(reset(shared_deployment).folder.path.parent)
    cluster.port, cluster.dsn = shared_deployment.port, shared_deployment.dsn
    yield cluster
    cluster.direct("DROP ROLE IF EXISTS clerk")


def test_only_a_session_with_captured_state_survives_a_writer_crash(cluster):
    cluster.direct("CREATE TABLE t (n int); CREATE ROLE clerk")
    port = cluster.gateway_port
    with (
        cluster.session() as known,
        cluster.session() as locked,
        RawClient(port) as open_one,
        RawClient(port) as busy,
    ):
        known.execute("SET app.tenant = 'Müller'; SET work_mem = '9MB'; SET ROLE clerk")
        known.execute("PREPARE twice (int) AS SELECT 2 * $1")
        locked.execute("SELECT pg_advisory_lock(1)")
        for session in (known, locked):
            cluster.until_asked(pid_of(session))
        assert open_one.answer() == busy.answer() == ["I"]
        assert open_one.query("BEGIN; INSERT INTO t VALUES (1)")[-1] == "T"
        busy.socket.sendall(message(b"Q", b"SELECT pg_sleep(100)\0"))
        cluster.until(lambda: cluster.direct("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))

        moved, ended = cluster.metric("moved"), cluster.metric("ended")
        cluster.crash_engine()

        state = "SELECT current_setting('app.tenant'), current_setting('work_mem'), current_user::text"
        assert known.execute(state).fetchone() == ("Müller", "9MB", "clerk")
        assert value(known, "EXECUTE twice(21)") == 42
        with pytest.raises(psycopg.errors.ConnectionFailure, match="advisory locks"):
            locked.execute("SELECT 1")
        assert busy.answer() == ["08007", "closed"]
        assert open_one.query("INSERT INTO t VALUES (2)") == ["08006", "E"]
        assert open_one.query("INSERT INTO t VALUES (3)") == ["25P02", "E"]
        assert open_one.query("COMMIT") == ["ROLLBACK", "I"]
        assert open_one.answer() == ["08006", "closed"]
    assert cluster.direct("SELECT * FROM t") == []
    assert (cluster.metric("moved"), cluster.metric("ended")) == (moved + 1, ended + 3)


@pytest.mark.parametrize(
    "first", [b"GET / HTTP/1.1\r\n\r\n", OPENING.pack(2**31, 3 << 16), OPENING.pack(8, 3 << 16)]
)
def test_a_bad_startup_is_refused(cluster, first):
    with RawClient(cluster.gateway_port, first) as client:
        assert client.answer() == ["08P01", "closed"]


@pytest.mark.parametrize("bad", [HEAD.pack(ord("Q"), 2**31), HEAD.pack(ord("B"), 3), b"\xff" * 9])
def test_a_bad_message_ends_only_its_own_session(cluster, bad):
    with RawClient(cluster.gateway_port) as client, RawClient(cluster.gateway_port) as other:
        assert client.answer() == other.answer() == ["I"]
        whole = message(b"Q", b"SELECT 7\0")
        other.socket.sendall(whole[:7])
        assert client.send(bad) == ["08P01", "closed"]
        assert other.send(whole[7:]) == ["7", "SELECT 1", "I"]
