"""Another user of the machine can use SQL, but neither the internal ports nor the stored data."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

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
from runtime.rpc.grpc_bridge import call_once
from runtime.rpc.socket_transport import PROTOCOL, SocketTransport

async def outcome(call):
    try:
        await call
    except Exception as error:
        return type(error).__name__
    return "ok"

async def main(calls):
    transport = SocketTransport()
    over_streams = [await outcome(transport.call(*each, b"", timeout_s=30)) for each in calls]
    print(json.dumps([over_streams, [await outcome(call_once(*each, b"", PROTOCOL)) for each in calls]]))

os.setgroups([])
os.setgid(int(sys.argv[1]))
os.setuid(int(sys.argv[1]))
asyncio.run(main(json.loads(sys.argv[2])))
"""


def _outcomes(user_id, calls):
    """The distinct results of these calls, over streams and over gRPC."""
    printed = subprocess.check_output([sys.executable, "-c", _CLIENT, str(user_id), json.dumps(calls)])
    return [set(each) for each in json.loads(printed)]


@pytest.mark.parametrize("engine", ["postgres", "mysql"])
def test_only_root_and_the_owner_reach_internal_ports_and_data(engine):
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        cluster = Cluster(Path(folder), engine=engine)
        cluster.folder.path.mkdir()
        os.chown(cluster.folder.path, _OWNER, _OWNER)
        try:
            cluster.up("--readers", "1")
            cluster.must("backup", f"{folder}/backup")
            _check_ports(cluster)
            cluster.must("sql", "CREATE TABLE t AS SELECT 4711 AS n")
            assert cluster.unequal_readers() == []
            find = ["find", folder, "-type", "f", "-readable", "-not", "-path", "*/run/*", "-printf", "%f\n"]
            found = subprocess.run(
                find, user=_OTHER, group=_OTHER, extra_groups=[], capture_output=True, cwd="/"
            )
            names = {
                each for each in found.stdout.decode().split() if not each.startswith(("api.", "control."))
            }
            assert names == {"cluster.json", "deployment.id"}
        finally:
            cluster.down()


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
    assert f'"user_id": {_OTHER}' in cluster.logs()["s1"]
