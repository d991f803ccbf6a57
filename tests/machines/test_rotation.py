"""The CAs and the generated passwords are replaced on three machines under load."""

import json
import shutil
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime

import psycopg
import pymysql
import pytest

from cluster.engine import EngineName
from cluster.routing.ports import CONTROL_PORT, ETCD_PEER_PORT, GATEWAY_PORT
from db_instance.engines.mysql.passwords import token_password_of, token_verifier_of
from runtime.network.addresses import host_and_port
from tests.harness.chaos.setup import is_complete
from tests.harness.dialects import ERRORS
from tests.harness.hosts import needs_root
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until
from tests.machines.three_machines import ThreeMachines
from tests.machines.write_probe import WriteProbe

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900), needs_root]


@pytest.fixture(params=["postgres", "mysql"])
def three(request, tmp_path):
    with ExitStack() as undoing:
        engine, _, encrypted = request.param.partition("-")
        made = ThreeMachines(undoing, EngineName(engine), encrypted=bool(encrypted))
        undoing.callback(made.keep_logs, tmp_path / "logs")
        made.start()
        made.probe = WriteProbe(made.connect)
        undoing.callback(made.probe.stop)
        yield made
        assert made.probe is None or made.probe.lost() == []
        assert made.bugs() == []


def _ask(three, address, statement="SELECT 1", authority=None, user="sixfold", password=None):
    """The rows, or None if the login fails. With `authority`, the client verifies the server."""
    login = {"host": address[0], "port": address[1], "user": user, "password": password or three.password}
    with suppress(*ERRORS):
        if three.engine is EngineName.MYSQL:
            tls = ssl.create_default_context(cafile=authority) if authority else {"check_hostname": False}
            connection = pymysql.connect(**login, ssl=tls, autocommit=True)
        else:
            tls = {"sslmode": "verify-full", "sslrootcert": authority} if authority else {}
            connection = psycopg.connect(**login, dbname="main", **tls, autocommit=True)
        with connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())
    return None


def _sql_addresses(three):
    endpoints = [three.sql_address(each.name) for each in three.hosts]
    gateways = [(host, port + GATEWAY_PORT) for host, port in endpoints]
    return [*map(three.sql_address, three.instances), *endpoints, *gateways]


def _until_readers_follow(three, table):
    three.hosts[0].must("sql", f"CREATE TABLE {table} AS SELECT 1 AS n")
    statement = f"SELECT n FROM {'main.' * (three.engine is EngineName.MYSQL)}{table}"
    wait_until(
        lambda: all(_ask(three, three.sql_address(it), statement) for it in three.instances), "readers", 90, 1
    )


def _etcd_admits(three, host, server_ca, client):
    """Does etcd's peer port have a certificate of this CA, and answer a client with the files in that directory?"""
    context = ssl.create_default_context(cafile=server_ca / "trusted-ca.pem")
    context.load_cert_chain(client / "cert.pem", client / "key.pem")
    address = host.address, three.sql_address(host.name)[1] + ETCD_PEER_PORT
    with (
        suppress(OSError),
        context.wrap_socket(socket.create_connection(address, 20), server_hostname=address[0]) as peer,
    ):
        peer.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        return b"200" in peer.recv(100)
    return False


def _check_only_new_cas(three, old):
    """`old` is a copy of the first machine's `tls` and `etcd/tls` from before the rotation."""
    first = three.hosts[0]
    new, new_etcd = first.folder / "tls", first.folder / "etcd/tls"
    assert (new / "machine.key").read_text() != (old / "machine.key").read_text()
    for address in _sql_addresses(three):
        wait_until(lambda: _ask(three, address, authority=new / "authority.crt"), f"{address}", 60, 1)  # noqa: B023
        assert not _ask(three, address, authority=old / "authority.crt")
    shutil.copy(new / "authority.crt", old)
    for host in three.hosts:
        control = f"{host.address}:{three.sql_address(host.name)[1] + CONTROL_PORT}"
        refused = first.run("status", "--control", control, env={"SIXFOLD_TLS": str(old)})
        assert "our certificate is not from its deployment" in refused.stderr
        assert _etcd_admits(three, host, new_etcd, new_etcd)
        assert not _etcd_admits(three, host, new_etcd, old)


def _copy_certificates(three, to):
    for name in ("tls", "etcd/tls"):
        shutil.copytree(three.hosts[0].folder / name, to, dirs_exist_ok=True)
    return to


def test_the_ca_and_the_passwords_are_replaced(three, tmp_path):
    _check_the_ca_is_replaced_without_a_failover(three, tmp_path)
    wait_until(lambda: is_complete(three), "a complete cluster", interval_s=1)
    _check_passwords_are_replaced_and_older_copies_open(three, tmp_path)


def _check_the_ca_is_replaced_without_a_failover(three, tmp_path):
    a, b, _ = three.hosts
    old, before = _copy_certificates(three, tmp_path / "old"), a.must("clusters", "events")
    token = json.loads(a.must("tokens", "create", "jane", "--json"))["token"]
    with closing(three.connect()) as session:
        new_hash = json.loads(b.must("security", "rotate-ca", "--json"))["ca_hash"]
        _check_only_new_cas(three, old)
        _until_readers_follow(three, "new_ca")
        assert session.execute("SELECT n FROM new_ca").fetchone() == (1,)
    assert a.must("clusters", "events") == before
    status = "status", "--control", f"{a.address}:{three.sql_address(a.name)[1] + CONTROL_PORT}"
    assert "rotate-ca" in b.run(*status, env={"SIXFOLD_TOKEN": token}).stderr
    b.must(*status, env={"SIXFOLD_TOKEN": f"{token.partition('.')[0]}.{new_hash}"})
    assert a.must("machines", "invite").strip().endswith(new_hash)
    a.must("failover")
    _until_readers_follow(three, "new_writer")


def _check_passwords_are_replaced_and_older_copies_open(three, tmp_path):
    a, b, c = three.hosts
    is_mysql, old = three.engine is EngineName.MYSQL, three.password
    old_key = (a.folder / "api/credentials").read_text()
    a.must("backups", "enable", str(tmp_path / "backup"))
    a.must("snapshots", "create", "before")
    before = datetime.now(UTC).isoformat()
    for _ in range(1 + is_mysql):  # the test cannot know the first password of MySQL's replicas
        first_replica_password = (c.folder / "replica-password").read_text().strip()
        if first_replica_password:
            marked = f"CREATE USER iam IDENTIFIED WITH caching_sha2_password AS '{token_verifier_of(first_replica_password)}'"
            a.must("sql", marked)
        b.must("security", "rotate-passwords")
        (three.password,) = {(each.folder / "password").read_text().strip() for each in three.hosts}
    assert len({(each.folder / "api/credentials").read_text() for each in three.hosts} - {old_key}) == 1
    _until_readers_follow(three, "t")
    replica = (a.folder / "replica-password").read_text().strip()
    for address in _sql_addresses(three):
        assert _ask(three, address) and not _ask(three, address, password=old)
        if is_mysql:
            assert _ask(three, address, user="sixfold_replica", password=replica)
            assert not _ask(three, address, user="sixfold_replica", password=first_replica_password)
            assert _ask(three, address, user="iam", password=token_password_of(replica))
    a.must("console")
    a.must("failover")
    _until_readers_follow(three, "u")

    a.must("restore", "before", "copy")
    a.must("instances", "add", "--cluster", "copy")
    a.must("sql", "--cluster", "copy", "CREATE TABLE v AS SELECT 4711 AS n")
    wait_until(
        lambda: "4711" in a.run("sql", "--cluster", "copy", "--reader", "TABLE v").stdout, "the copy", 90, 1
    )
    copy = host_and_port(json.loads(a.must("status", "--cluster", "copy", "--json"))["endpoint"])
    assert _ask(three, copy) and not _ask(three, copy, password=old)
    _check_restore_elsewhere(three, tmp_path)

    three.probe.stop()
    assert three.probe.lost() == []
    a.must("backtrack", before)
    three.probe = None
    _until_readers_follow(three, "t")
    assert not _ask(three, three.sql_address(a.name), password=old)


def _check_restore_elsewhere(three, folder):
    """A new deployment knows none of the rotated passwords, and its reader follows all the same."""
    three.hosts[0].must("backups", "show", "--wait")
    restored = Cluster(folder, engine=three.engine)
    try:
        restored.must("restore", "--from", str(folder / "backup"), "main", f"--base-port={restored.port}")
        restored.must("instances", "add")
        restored.must("sql", "CREATE TABLE w AS SELECT n FROM t")
        assert restored.unequal_readers() == []
    finally:
        restored.down()


@pytest.mark.parametrize("three", ["postgres-encrypted"], indirect=True)
def test_a_rotation_waits_for_a_machine_and_survives_kills(three, tmp_path):
    a, _, c = three.hosts
    old = _copy_certificates(three, tmp_path / "old")

    def rotation():
        return (three.status() or {}).get("rotation") or {}

    assert not json.loads(a.must("security", "rotate-ca", "--prepare", "--json"))["complete"]
    assert _ask(three, three.sql_address(a.name), authority=old / "authority.crt")
    assert "during a rotation" in a.run("machines", "invite").stderr
    with ThreadPoolExecutor() as pool:
        pool.submit(a.run, "security", "rotate-ca")
        wait_until(lambda: rotation().get("pending") == ["m2", "m3"], "m1's new certificates")
        with three.down([c]):
            wait_until(lambda: "m3 is unreachable" in a.run("status").stdout, "the reason", interval_s=1)
            assert rotation().get("step") == "issue"
        wait_until(lambda: rotation().get("step") == "drop", "the last step")
        with three.down(three.hosts):
            pass
        wait_until(lambda: (it := three.status()) and not it.get("rotation"), "the end", interval_s=1)
    _check_only_new_cas(three, old)
    _until_readers_follow(three, "t")
    a.must("security", "rotate-passwords")
    old_password, three.password = three.password, (c.folder / "password").read_text().strip()
    _until_readers_follow(three, "u")
    assert not _ask(three, three.sql_address(a.name), password=old_password)
