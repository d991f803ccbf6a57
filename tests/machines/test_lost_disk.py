"""The first machine comes back with an empty disk, and creates a second deployment."""

import shutil

import pytest

from tests.harness.hosts import hosts, needs_root, poll_until
from tests.harness.joining import grow

pytestmark = [needs_root, pytest.mark.long]


def boot_with_empty_disk(host):
    """Returns the output of `sixfold status` there, once the second deployment has stopped."""
    host.kill()
    shutil.rmtree(host.folder)
    refused = host.run("up", "--detach", "--listen", host.address, "--existing")
    assert refused.returncode == 1 and "--existing creates no" in refused.stderr
    assert not host.folder.exists()
    host.run("up", "--detach", "--listen", host.address)
    poll_until(lambda: not host.pids(), "the second deployment to stop")
    assert "conflict.txt" in host.run("up", "--detach").stderr
    return host.run("status").stderr


def test_a_machine_without_a_control_plane_claims_the_address():
    with hosts(2) as (a, b):
        grow([a, b])
        assert f"because {b.address} says" in boot_with_empty_disk(a)
        poll_until(lambda: b.status().get("foreign_hosts") == [a.address], "the status to name the address")
        assert "Another deployment has answered" in b.must("status")

        (a.folder / "conflict.txt").unlink()  # the operator keeps the new deployment
        a.must("up", "--detach")
        poll_until(lambda: a.status()["claimed_by"] == [b.address], "another claim")
        assert "42" in a.must("sql", "SELECT 42")
        assert "already running" in a.must("up", "--detach", "--listen", a.address, "--existing")
        assert not (a.folder / "conflict.txt").exists()
