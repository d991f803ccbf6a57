"""The first machine comes back with an empty disk, and an operator does what the messages say."""

import re
import shlex
import shutil

import pytest

from tests.harness.hosts import hosts, needs_root, poll_until
from tests.harness.joining import grow, is_settled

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


def advised(pattern, text):
    found = re.search(pattern, " ".join(text.split()))
    assert found, text
    return shlex.split(found[1])


def test_the_first_of_three_machines_is_replaced_at_its_address():
    with hosts(3) as (a, b, c):
        grow([a, b, c])
        poll_until(lambda: len(b.status()["metadata"]["members"]) == 3, "three control planes")
        b.must("sql", "CREATE TABLE t AS SELECT 'first' AS word")
        assert "belongs to a machine of its own deployment" in boot_with_empty_disk(a)
        assert c.status()["foreign_hosts"] == [a.address]
        assert "already contains a deployment" in a.run("machines", "join", b.address, "--az", "az1").stderr

        steps = b.must(*advised(r"To replace it, run `sixfold (machines remove .*?)`", b.must("status")))
        shutil.rmtree(a.folder)
        a.must(*advised(r"sixfold (machines join .*?) #", steps), stdin=b.must("machines", "invite"))
        poll_until(lambda: is_settled(b, 3), "the copies to move", interval_s=2.0)
        poll_until(
            lambda: len(b.status()["metadata"]["members"]) == 3, "three control planes", interval_s=2.0
        )
        assert b.status()["foreign_hosts"] == []
        assert "first" in a.must("sql", "SELECT word FROM t")
        assert "already running" in a.must("up", "--detach", "--listen", a.address, "--existing")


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
        assert not (a.folder / "conflict.txt").exists()
