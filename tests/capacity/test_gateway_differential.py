"""The gateway accepts what the instance accepts, and returns the same results, with both engines."""

import socket
import ssl
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime

import pytest

from cluster.engine import EngineName
from cluster.routing.ports import GATEWAY_PORT
from endpoints.gateway.mysql import handshake
from endpoints.gateway.mysql.packets import packet
from endpoints.gateway.postgres.messages import ASKS_FOR_TLS, OPENING
from tests.capacity import traffic
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.long


class ComparedCluster(Cluster):
    """A cluster whose writer listens at the cluster endpoint, and whose gateway listens at its own port."""

    @property
    def gateway_port(self):
        return self.port + GATEWAY_PORT

    def client(self, port):
        return closing(self.client_class(port))

    def value(self, query):
        with self.connect() as connection:
            return connection.execute(query).fetchall()[0][0]

    def administer(self, text):
        with self.client(self.port) as client:
            assert not self.is_error(client.send(text))

    def switch_over(self):
        self.until(lambda: self.run("failover").returncode == 0)


class ComparedPostgres(ComparedCluster):
    """The PostgreSQL variant of the compared cluster."""

    client_class, schema, cases = traffic.PostgresClient, traffic.POSTGRES_SCHEMA, traffic.POSTGRES_CASES
    options, newest_tls = ("--set", "ssl=on"), "ssl_min_protocol_version=TLSv1.3"

    def is_error(self, answer):
        return any(each[0] == b"E" for each in answer)

    def was_asked(self, id):
        asked = f"pid = {id} AND state = 'idle' AND query ~ 'sixfold_session_state'"
        return self.value(f"SELECT count(*) FROM pg_stat_activity WHERE {asked}")

    def ask_for_tls(self, connection):
        connection.sendall(OPENING.pack(OPENING.size, ASKS_FOR_TLS))
        assert connection.recv(1) == b"S"


class ComparedMysql(ComparedCluster):
    """The MySQL variant of the compared cluster."""

    client_class, schema, cases = traffic.MysqlClient, traffic.MYSQL_SCHEMA, traffic.MYSQL_CASES
    options, newest_tls = (), "tls_version=TLSv1.3"

    def is_error(self, answer):
        return any(each[:1] == b"\xff" for each in answer)

    def was_asked(self, id):
        asked = f"thread_id = ps_thread_id({id}) AND INSTR(sql_text, 'SET_VAR')"
        return self.value(f"SELECT count(*) FROM performance_schema.events_statements_history WHERE {asked}")

    def ask_for_tls(self, connection):
        connection.recv(4096)
        flags = handshake.PROTOCOL_41 | handshake.TLS
        connection.sendall(packet(handshake.HandshakeResponse(flags, 1 << 24, 255, b"", b"", b"").start(), 1))


_KINDS = {EngineName.POSTGRES: ComparedPostgres, EngineName.MYSQL: ComparedMysql}


@contextmanager
def _running(engine, folder, *options):
    made = _KINDS[engine](folder, engine=engine)
    try:
        made.up(*made.options, *options)
        yield made
    finally:
        made.down()


@pytest.fixture(scope="module", params=list(EngineName))
def cluster(request, tmp_path_factory):
    with _running(request.param, tmp_path_factory.mktemp("differential"), "--readers", "1") as made:
        yield made


def _answers(cluster, port, cases, meanwhile=lambda clients: None):
    cluster.administer(cluster.schema)
    with ExitStack() as stack:
        clients = {name: stack.enter_context(cluster.client(port)) for name in cases}
        # Sessions that the gateway must leave alone come first, so they are idle for longest.
        in_order = sorted(cases, key=lambda name: cases[name].is_asked)
        found = {name: [*map(clients[name].send, cases[name].before)] for name in in_order}
        for each in cases.values():
            if each.migration:
                cluster.administer(each.migration)
        meanwhile(clients)
        for name, each in cases.items():
            found[name] += map(clients[name].send, each.after)
    return found


def _differences(cluster, cases, meanwhile):
    expected = _answers(cluster, cluster.port, cases)
    found = _answers(cluster, cluster.gateway_port, cases, meanwhile)
    assert not any("closed" in answer for each in expected.values() for answer in each)
    return [
        f"{name}: {request!r}\n instance: {one}\n gateway:  {other}"
        for name, case in cases.items()
        for request, one, other in zip(case.before + case.after, expected[name], found[name], strict=True)
        if one != other
    ]


def test_answers_are_the_same_without_a_failover(cluster):
    assert not (found := _differences(cluster, cluster.cases, lambda clients: None)), "\n".join(found)


def test_answers_are_the_same_after_the_gateways_own_queries(cluster):
    def until_asked(clients):
        for name, client in clients.items():
            cluster.until(lambda: not cluster.cases[name].is_asked or cluster.was_asked(client.id))  # noqa: B023

    assert not (found := _differences(cluster, cluster.cases, until_asked)), "\n".join(found)


def test_answers_are_the_same_after_a_switchover(cluster):
    cases = {name: each for name, each in cluster.cases.items() if each.moves}
    assert not (found := _differences(cluster, cases, lambda clients: cluster.switch_over())), "\n".join(
        found
    )


def test_statements_that_are_sent_just_before_the_client_closes_are_run(cluster):
    def send_and_close(clients, first):
        """Only the first client still reads."""
        for number, client in enumerate(clients, first):
            client.socket.sendall(
                client.encode(f"INSERT INTO last_words VALUES ({number})") + client.goodbye * (number % 2)
            )
            client.socket.shutdown(socket.SHUT_WR if client is clients[0] else socket.SHUT_RDWR)
        for client in clients[1:]:
            client.close()
        return clients[0].answer()[0]  # MySQL also complains about the missing goodbye

    cluster.administer("CREATE TABLE last_words (n int PRIMARY KEY)")
    with ExitStack() as stack:
        direct, attached, parked = (
            [stack.enter_context(cluster.client(port)) for _ in range(4)]
            for port in (cluster.port, cluster.gateway_port, cluster.gateway_port)
        )
        expected = send_and_close(direct, 0)
        assert send_and_close(attached, 10) == expected
        cluster.until(lambda: cluster.value("SELECT count(*) FROM last_words") == 8)
        cluster.switch_over()
        assert send_and_close(parked, 20) == expected
    cluster.until(lambda: cluster.value("SELECT count(*) FROM last_words") == 12)


def _tls_clients():
    """Each one offers a single cipher, curve or version."""

    def client(version, ciphers="ALL", curve=""):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.minimum_version = context.maximum_version = version
        context.set_ciphers(f"{ciphers}:@SECLEVEL=0")
        if curve:
            context.set_ecdh_curve(curve)
        return context

    old, new = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
    known = client(old).get_ciphers()
    names = [each["name"] for each in known if each["auth"] in ("auth-rsa", "auth-ecdsa")]
    curves = ("prime256v1", "secp384r1", "secp521r1")
    return {
        **{name: client(old, name) for name in names},
        **{f"{it.name} {curve}": client(it, "ECDHE", curve) for it in (old, new) for curve in curves},
    }


def _accepted(cluster, port, clients):
    found = set()
    for name, context in clients.items():
        with socket.create_connection(("127.0.0.1", port), timeout=100) as connection:
            cluster.ask_for_tls(connection)
            with suppress(ssl.SSLError, ConnectionError), context.wrap_socket(connection):
                found.add(name)
    return found


def test_the_same_tls_clients_are_accepted(cluster):
    clients = _tls_clients()
    expected = _accepted(cluster, cluster.port, clients)
    assert {"TLSv1_2 prime256v1", "TLSv1_3 prime256v1"} < expected
    assert expected - _accepted(cluster, cluster.gateway_port, clients) == set()


@pytest.mark.parametrize("engine", list(EngineName))
def test_the_gateway_follows_tls_settings_and_backtracks(engine, tmp_path):
    with _running(engine, tmp_path, "--set", _KINDS[engine].newest_tls) as cluster:
        clients = _tls_clients()
        expected = _accepted(cluster, cluster.port, clients)
        assert expected and all(each.startswith("TLSv1_3") for each in expected)
        cluster.until(lambda: _accepted(cluster, cluster.gateway_port, clients) == expected)
        _check_a_backtrack_ends_sessions_also_in_a_paused_cluster(cluster)


def _check_a_backtrack_ends_sessions_also_in_a_paused_cluster(cluster):
    def backtrack(meanwhile):
        before = int(time.time()) + 1
        cluster.until(lambda: time.time() > before + 1)
        with cluster.client(cluster.gateway_port) as client, cluster.client(cluster.gateway_port) as other:
            assert not cluster.is_error(client.send("INSERT INTO undone VALUES (1)"))
            cluster.until(lambda: cluster.was_asked(client.id))
            meanwhile()
            cluster.must("backtrack", f"{datetime.fromtimestamp(before, UTC):%F %T} UTC")
            assert "backtracked" in str(client.send("INSERT INTO undone VALUES (2)"))
            assert cluster.is_error(other.send("SELECT 1"))
        assert cluster.value("SELECT count(*) FROM undone") == 0

    def pause():
        cluster.must("clusters", "set", "--min-acu", "0", "--pause-after", "2s")
        cluster.until(lambda: cluster.status()["paused"])

    cluster.administer("CREATE TABLE undone (n int)")
    backtrack(lambda: None)
    backtrack(pause)
