"""Waits until a cluster that is being restored from a backup serves."""

import time
from typing import Final

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import problem_of, status_with_retry
from clients.reporting import activity
from cluster.errors import CommandFailed
from cluster.states import RestorePhase
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory

_STALL_TIMEOUT_S: Final = 180.0
"""How long the command waits for a stalled restore. The restore itself continues afterwards."""


def wait_until_restored(
    client: ControlClient, data_dir: DataDirectory, cluster: str, status_command: str
) -> ClusterStatus:
    deadline_s = time.monotonic() + _STALL_TIMEOUT_S
    with activity("restoring") as show:
        while True:
            status = status_with_retry(client, cluster)
            state, problem = status.restore.state, status.restore.problem
            if state in (RestorePhase.NONE, RestorePhase.FAILED):
                raise CommandFailed(f"nothing was restored: {problem or 'the restore was deleted'}")
            if state != RestorePhase.PREPARING:
                waits = [
                    problem_of(data_dir, each, status) for each in status.processes if each.role == "instance"
                ]
                if waits and not any(waits):
                    return status
                problem = problem or next(filter(None, waits), "no instance has started")
            if status.restore.damaged:
                raise CommandFailed(f"{problem}. Put the object back, or restore to another point in time")
            if not problem:
                deadline_s = time.monotonic() + _STALL_TIMEOUT_S
            elif time.monotonic() > deadline_s:
                raise CommandFailed(
                    f"the restore is stalled: {problem}. It keeps retrying; `{status_command}` shows its progress"
                )
            show(problem or "storage nodes are reading the backup's log")
            client.wait_for_change()
