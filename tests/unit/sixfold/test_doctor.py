"""`sixfold doctor` on a machine without a deployment, and the unit of `sixfold machines service`."""

import json
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cluster.errors import CommandFailed
from proto.status_pb2 import ClusterStatus, Machine, Node
from runtime.tls.certificates import bootstrap_ca
from sixfold.local.health_checks import certificate_findings, copies_findings
from sixfold.local.systemd import notify_ready, unit_text


def _sixfold(*arguments):
    return subprocess.run(
        [sys.executable, "-m", "sixfold", *map(str, arguments)], capture_output=True, text=True
    )


def test_doctor_names_a_port_that_is_in_use_and_leaves_nothing_behind(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        done = _sixfold("doctor", "--json", "--dir", tmp_path / "new/data", "--base-port", port)
    found = {each["check"]: each for each in json.loads(done.stdout)}
    assert (done.returncode, list(found)) == (
        1,
        ["mount", "ports", "disk space", "fsync", "local users", "native code"],
    )
    assert (found["mount"]["level"], found["ports"]["level"]) == ("ok", "error")
    assert f":{port} " in found["ports"]["message"] and "--base-port" in found["ports"]["message"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("days", "level"), [(0, "ok"), (320, "warning"), (370, "error")])
def test_doctor_warns_before_a_certificate_expires(tmp_path, days, level):
    bootstrap_ca(tmp_path, "m1", ["10.0.0.1"])
    assert [each for each, _ in certificate_findings(tmp_path, time.time() + days * 86_400)] == [level]


@pytest.mark.parametrize(
    ("copies", "machines", "disks", "suggests"),
    [
        (6, 3, "aabbcc", True),
        (6, 3, "aabbcd", False),
        (6, 3, [""] * 6, False),
        (6, 0, "aaaaaa", False),
        (3, 3, "abc", False),
    ],
)
def test_doctor_suggests_three_copies_where_two_share_a_disk(copies, machines, disks, suggests):
    nodes = [Node(id=f"s{at}", az=f"az{at * 3 // copies}", disk=disk) for at, disk in enumerate(disks)]
    status = ClusterStatus(copies=copies, nodes=nodes, machines=[Machine()] * machines)
    assert ["--copies 3" in line for _, line in copies_findings(status)] == [True] * suggests


def test_a_service_needs_an_existing_deployment(tmp_path):
    done = _sixfold("machines", "service", "print", "--dir", tmp_path)
    assert (done.returncode, done.stdout) == (1, "") and "cluster.json is missing" in done.stderr


def test_paths_stay_text_in_a_unit():
    lines = unit_text(["/opt/$a/python"], Path("/srv/100% $HOME"), "dba").splitlines()
    assert 'ExecStart="/opt/$a/python" "up" "--existing" "--dir" "/srv/100%% $$HOME"' in lines
    assert 'RequiresMountsFor="/srv/100%% $HOME"' in lines
    with pytest.raises(CommandFailed, match="control characters"):
        unit_text(["python"], Path("/srv/a\nUser=root"), "dba")


def test_readiness_reaches_the_notification_socket():
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")  # the kernel chooses an abstract address
        notify_ready("@" + manager.getsockname()[1:].decode())
        assert manager.recv(100, socket.MSG_DONTWAIT) == b"READY=1"
