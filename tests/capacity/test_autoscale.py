"""Auto scaling of readers on a real cluster."""

import json
import os
import signal
from contextlib import ExitStack

import pytest

from cluster.errors import CommandFailed
from sixfold.testing.drivers import DRIVERS, rows
from tests.capacity.polled_cluster import polled_cluster
from tests.harness.waiting import wait_until

QUICKLY = ("--out-cooldown", "2s", "--in-cooldown", "2s")


def instances(cluster):
    return {each["id"]: each for each in cluster.status()["instances"]}


def until(cluster, id, field, value):
    wait_until(lambda: instances(cluster).get(id, {}).get(field) == value, f"{field} {value} of {id}")


def reader_session(cluster):
    return DRIVERS[cluster.engine].connect(cluster.url.replace(f":{cluster.port}", f":{cluster.port + 1}"))


@pytest.mark.timeout(300)
def test_an_added_reader_leaves_after_its_sessions_even_with_a_new_control_plane():
    with polled_cluster("--readers", "1") as cluster, ExitStack() as first:
        with pytest.raises(CommandFailed, match="above the maximum"):
            cluster.run("clusters", "set", "--min-readers", "3", "--max-readers", "2")
        cluster.run("clusters", "set", "--max-readers", "2", "--target", "connections 3", *QUICKLY)
        for _ in range(4):
            first.enter_context(reader_session(cluster))
        until(cluster, "db3", "state", "ok")
        assert (instances(cluster)["db3"]["tier"], instances(cluster)["db3"]["scaled"]) == (15, True)
        with reader_session(cluster) as staying:
            until(cluster, "db3", "connections", 1)
            first.close()
            until(cluster, "db3", "leaving", True)
            assert "db3 is draining" in cluster.run("status")
            (control,) = (each for each in cluster.status()["processes"] if each["role"] == "control")
            os.kill(control["pid"], signal.SIGKILL)
            cluster.run("up", "--detach")
            until(cluster, "db3", "leaving", True)
            with reader_session(cluster), reader_session(cluster):
                until(cluster, "db2", "connections", 2)
            assert rows(staying, "SELECT 1")
        wait_until(lambda: set(instances(cluster)) == {"db1", "db2"}, "the end of db3")
        events = cluster.run("clusters", "events", "--all")
        assert all(
            each in events for each in ("adds a reader", "lets db3 leave", "db3: its sessions have left")
        )

        cluster.run("clusters", "stop", "main")
        cluster.run("clusters", "set", "--min-readers", "2")
        assert json.loads(cluster.run("clusters", "show", "--json"))["added"] == []
        cluster.run("clusters", "start", "main")
        until(cluster, "db3", "state", "ok")
        assert "Auto scaling is disabled" in cluster.run("clusters", "set", "--no-autoscaling")
