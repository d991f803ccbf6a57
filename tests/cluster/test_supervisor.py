"""On one machine, a control plane that crashes comes back, and one that an operator kills does not."""

import pytest

from launcher import pids
from launcher.data_directory import SUPERVISOR


def pid_of(cluster, id):
    alive = pids.find(cluster.folder, id)
    return alive and alive.pid


def crash(cluster, id):
    """Returns when another process has taken its place."""
    cluster.until(lambda: pid_of(cluster, id))
    cluster.kill_at_once([before := pid_of(cluster, id)])
    cluster.until(lambda: pid_of(cluster, id) not in (None, before))


@pytest.mark.long
def test_the_control_plane_and_its_supervisor_restart_each_other(cluster):
    writer = pid_of(cluster, "db1")
    for id in ("control", SUPERVISOR, "control"):
        crash(cluster, id)
    cluster.until(lambda: cluster.status()["control_plane"] == "running")
    assert pid_of(cluster, "db1") == writer
    assert cluster.status()["deployment"] == cluster.folder.deployment_id()

    log, killed = cluster.folder.log_file(SUPERVISOR), pid_of(cluster, "control")
    cluster.kill("control")
    cluster.until(
        lambda: any("process.ended" in it and str(killed) in it for it in log.read_text().split("\n"))
    )
    assert cluster.status()["control_plane"] == "down"
    cluster.start("control")
    cluster.until(lambda: cluster.status()["control_plane"] == "running")

    cluster.pause("control")  # so `down` must stop the processes itself
    cluster.must("down")
    assert pids.search_all(cluster.folder, [SUPERVISOR, *cluster.spec().ids]) == {}


@pytest.mark.long
def test_the_supervisor_exits_when_no_other_process_is_left(cluster):
    cluster.until(lambda: pid_of(cluster, SUPERVISOR))
    cluster.kill_at_once(list(cluster.pids().values()))
    cluster.until(lambda: not pid_of(cluster, SUPERVISOR))
    assert pids.search_all(cluster.folder, cluster.spec().ids) == {}
