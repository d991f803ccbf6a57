"""Another user of the machine needs a password for SQL, and reaches neither the internal ports nor the stored data."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from cluster.routing.ports import GATEWAY_PORT, READER_PORT
from runtime.aws.signature import KEY_FILE
from tests.harness.real_cluster import Cluster

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as other users"),
]

_OWNER, _OTHER, _ENGINE = 64001, 64002, 61000

# It imports everything as root, because other users may be unable to read this source tree.
_CLIENT = """
import asyncio, encodings.idna, concurrent.futures.thread, json, os, sys
import grpc
from runtime.rpc.socket_transport import SocketTransport
from volume.errors import PeerUnavailable, error_from_text

async def outcome(call):
    try:
        await call
    except Exception as error:
        return type(error).__name__
    return "ok"

async def over_grpc(address, method):
    async with grpc.aio.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        try:
            await channel.unary_unary(method)(b"", timeout=30)
        except grpc.aio.AioRpcError as error:
            is_ours = error.code() is grpc.StatusCode.UNKNOWN
            raise (error_from_text(error.details()) if is_ours else PeerUnavailable()) from None

async def main(calls):
    transport = SocketTransport()
    over_streams = [await outcome(transport.call(*each, b"", timeout_s=30)) for each in calls]
    print(json.dumps([over_streams, [await outcome(over_grpc(*each)) for each in calls]]))

os.setgroups([])
os.setgid(int(sys.argv[1]))
os.setuid(int(sys.argv[1]))
asyncio.run(main(json.loads(sys.argv[2])))
"""


_SQL_CLIENT = """
import encodings.idna, json, os, sys
import psycopg, pymysql

def outcome(address):
    host, _, port = address.rpartition(":")
    login = {"host": host, "port": int(port), "user": "sixfold", "password": password}
    try:
        (pymysql.connect(**login) if engine == "mysql" else psycopg.connect(**login, dbname="main")).close()
    except (pymysql.OperationalError, psycopg.OperationalError) as error:
        return "refused" if "password" in str(error) or "Access denied" in str(error) else str(error)
    return "ok"

user, engine, password, addresses = json.load(sys.stdin)
os.setgroups([])
os.setgid(user)
os.setuid(user)
print(json.dumps([outcome(each) for each in addresses]))
"""


def _logins(cluster, user_id, password=""):
    """The distinct results of logging in at the instances, the cluster and reader endpoints, and the gateway."""
    addresses = [each.sql for each in cluster.spec().instances]
    addresses += [f"127.0.0.1:{cluster.port + each}" for each in (0, READER_PORT, GATEWAY_PORT)]
    question = json.dumps([user_id, cluster.engine, password, addresses]).encode()
    return set(
        json.loads(subprocess.check_output([sys.executable, "-c", _SQL_CLIENT], input=question, env={}))
    )


def _outcomes(user_id, calls):
    """The distinct results of these calls, over streams and over gRPC."""
    printed = subprocess.check_output([sys.executable, "-c", _CLIENT, str(user_id), json.dumps(calls)])
    return [set(each) for each in json.loads(printed)]


@pytest.mark.parametrize("engine", ["postgres", "mysql"])
def test_only_root_and_the_owner_get_in_without_a_password(engine):
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        cluster = Cluster(Path(folder), engine=engine)
        cluster.folder.path.mkdir()
        os.chown(cluster.folder.path, _OWNER, _OWNER)
        with cluster:
            cluster.up("--copies=1", "--readers=1")
            cluster.must("backups", "enable", f"{folder}/backup")
            _check_ports(cluster)
            cluster.must("sql", "CREATE TABLE t AS SELECT 4711 AS n")
            assert cluster.unequal_readers() == []
            find = ["find", folder, "-type", "f", "-readable"]
            found = subprocess.run(
                find, user=_OTHER, group=_OTHER, extra_groups=[], capture_output=True, cwd="/"
            )
            assert not found.stdout
            _check_sql(cluster, Path(folder, "chosen"))


def _check_sql(cluster, password_file):
    assert _logins(cluster, _OWNER) == {"ok"} and _logins(cluster, _OTHER) == {"refused"}
    assert "need a password for SQL" in cluster.run("doctor").stdout

    key_file, chosen = cluster.folder.data_dir("api") / KEY_FILE, "it's a pass\\word"
    key = key_file.read_text()
    password_file.write_text("\n")
    assert (
        "one line"
        in cluster.run("security", "rotate-passwords", "--password-file", str(password_file)).stderr
    )
    password_file.write_text(f"{chosen}\n")
    cluster.must("security", "rotate-passwords", "--password-file", str(password_file))
    assert cluster.unequal_readers() == [] and key_file.read_text() == key
    assert _logins(cluster, _OTHER, chosen) == _logins(cluster, _OWNER) == {"ok"}
    assert _logins(cluster, _OTHER) == {"refused"}

    cluster.must("security", "rotate-passwords")
    cluster.must("failover")
    cluster.must("sql", "INSERT INTO t VALUES (1)")
    assert cluster.unequal_readers() == [] and key_file.read_text() != key
    assert _logins(cluster, _OTHER, chosen) == {"refused"}
    assert _logins(cluster, _OTHER, cluster.folder.password_file.read_text().strip()) == {"ok"}


def _check_ports(cluster):
    spec = cluster.spec()
    calls = [(each.address, "/sixfold.storage.Storage/NodeStatus") for each in spec.of_role("storage")]
    calls += [(each.address, "/sixfold.instance.Instance/Status") for each in spec.instances]
    control = [(spec.control.address, "/sixfold.control.Control/Status")]
    for user_id in (0, _OWNER):
        assert _outcomes(user_id, calls + control) == [{"ok"}, {"ok"}]
    for user_id in (_OTHER, _ENGINE):
        assert _outcomes(user_id, calls) == [{"NotTrusted"}, {"PeerUnavailable"}]
    assert _outcomes(_OTHER, control) == [{"NotAllowed"}, {"NotAllowed"}]
    cluster.until(lambda: f'"user_id": {_OTHER}' in cluster.logs()["s1"])
