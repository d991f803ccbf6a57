"""On one machine, a control plane that crashes comes back, and one that an operator kills does not."""

import pytest

from cluster.deployment_spec import LOOPBACK_AGENT
from runtime import pids


def pid_of(cluster, id):
    alive = pids.find(cluster.folder, id)
    return alive and alive.pid


def crash(cluster, id):
    """Returns when another process has taken its place."""
    cluster.until(lambda: pid_of(cluster, id))
    cluster.kill_at_once([before := pid_of(cluster, id)])
    cluster.until(lambda: pid_of(cluster, id) not in (None, before))


@pytest.mark.long
def test_the_control_plane_and_its_agent_restart_each_other(cluster):
    _check_a_kill_without_a_control_plane_lasts_until_it_is_undone(cluster)
    writer = pid_of(cluster, "db1")
    for id in ("control", LOOPBACK_AGENT, "control"):
        crash(cluster, id)
    cluster.until(lambda: cluster.status()["control_plane"] == "running")
    assert pid_of(cluster, "db1") == writer
    assert cluster.status()["deployment"] == cluster.folder.deployment_id()

    log, killed = cluster.folder.log_file(LOOPBACK_AGENT), pid_of(cluster, "control")
    cluster.kill("control")
    cluster.until(
        lambda: any("process.ended" in it and str(killed) in it for it in log.read_text().split("\n"))
    )
    assert cluster.status()["control_plane"] == "down"
    cluster.start("control")
    cluster.until(lambda: cluster.status()["control_plane"] == "running")

    cluster.pause("control")  # so `down` must stop the processes itself
    cluster.must("down")
    assert pids.search_all(cluster.folder, cluster.spec().ids) == {}


def _check_a_kill_without_a_control_plane_lasts_until_it_is_undone(cluster):
    def state_of(id):
        return next(each["state"] for each in cluster.status()["processes"] if each["id"] == id)

    cluster.kill("s1")
    cluster.kill("control")
    cluster.kill("s2")
    cluster.start("s1")
    crash(cluster, "s3")
    cluster.start("control")
    cluster.until(lambda: cluster.status()["control_plane"] == "running" and not cluster.spec().unreported)
    crash(cluster, LOOPBACK_AGENT)
    crash(cluster, "s3")  # the new agent has its assignment
    cluster.until(lambda: [state_of(id) for id in ("s1", "s2")] == ["running", "killed"])
    assert not pid_of(cluster, "s2")

    cluster.kill("control")
    cluster.up()
    assert state_of("s2") == "running"
