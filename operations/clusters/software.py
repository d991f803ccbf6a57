"""Changes the binaries of a running cluster: downloads them on its machines, and restarts its instances."""

import time
from typing import Final

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from clients.deployment.readiness import POLL_S, READY_S_MAX, StartDeadline, status_with_retry
from clients.instance import software_message
from clients.reporting import activity
from cluster.engines.software import Software
from cluster.errors import CommandFailed
from proto import clusters_pb2 as pb
from proto.instance_pb2 import FetchReply
from volume.errors import no_such_cluster

_DOWNLOAD_S_MAX: Final = 2000.0
"""Longer than an instance lets a download run."""


def described(client: ControlClient, cluster: str) -> pb.Cluster:
    """Return the cluster's spec and state. Raises CommandFailed."""
    for each in client.describe():
        if each.name == cluster:
            return each
    raise CommandFailed(no_such_cluster(cluster))


def fetch_everywhere(client: ControlClient, cluster: str, software: Software) -> str:
    """Return the release of these binaries, once every instance of the cluster has them. Raises CommandFailed."""
    request = pb.FetchSoftwareRequest(cluster=cluster, software=software_message(software))
    give_up_at = time.monotonic() + _DOWNLOAD_S_MAX
    with activity("downloading on each machine"):
        while not (reply := client.ask(request, FetchReply, SLOW_S_MAX)).done:
            if reply.problem or time.monotonic() > give_up_at:
                raise CommandFailed(
                    f"{cluster} is unchanged: {reply.problem or 'the download takes too long'}"
                )
    return reply.release


def restart_instance(client: ControlClient, cluster: str, instance: str) -> None:
    """Restart an instance's engine in the same role, and wait until it serves again. Raises CommandFailed."""
    client.change(pb.ChangeInstanceRequest(name=instance, restart=True))
    wait_for_restart(client, cluster, instance)


def wait_for_restart(client: ControlClient, cluster: str, instance: str) -> None:
    """Wait until the instance serves after a requested restart. Raises CommandFailed."""
    if described(client, cluster).paused:  # no engine runs
        return
    deadline = StartDeadline(READY_S_MAX)
    with activity(f"restarting {instance}") as show:
        while any(
            it.name == instance and (it.restarting or not it.serves)
            for it in described(client, cluster).instance
        ):
            found = [each for each in status_with_retry(client, cluster).instances if each.id == instance]
            deadline.watch(found)
            show(f"restarting {instance}: {'; '.join(each.state for each in found)}")
            if deadline.has_passed:
                reason = "; ".join(each.failure or each.state for each in found)
                raise CommandFailed(f"{instance} is not back after its restart: {reason}")
            time.sleep(POLL_S)
