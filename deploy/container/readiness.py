"""The first part of a pod's readiness probe: exits with 0 once this machine's copies count towards the writer's quorum.

Kubernetes evicts the next pod as soon as this one is ready, and commits need the copies of two pods.
"""

import os
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from clients.deployment.cluster_status import status_of
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from volume.quorum import WRITE_QUORUM

_SPREAD_FILE: Final = "was-spread"
"""Marker file beside the data directory: the copies have left the first pod. A later loss must not close the Service."""


def obstacles(status: ClusterStatus, machine: str) -> Iterator[str]:
    """Yield why the writer could not rely on this machine's copies now."""
    if status.control_plane != "running":
        yield "no control plane responds"
    own = {node for node, host in _machines_of_nodes(status).items() if host == machine}
    segments = [each for each in status.segments if each.node in own]
    if not segments:
        yield f"{machine} has no copies yet"
    yield from (f"pg{it.group} on {it.node} is {it.state}" for it in segments if it.state != "ok")
    if status.paused or status.idle:
        return
    writers = [each.report for each in status.instances if each.id == status.writer and each.report.serves]
    connected = {each.node for writer in writers for each in writer.node if not each.disconnected}
    yield from (
        f"no writer is connected to {node}" for node in sorted({it.node for it in segments} - connected)
    )


def is_spread(status: ClusterStatus) -> bool:
    """Return whether every commit needs the disks of more than one machine."""
    machines = _machines_of_nodes(status)
    votes = Counter(
        (it.group, machines.get(it.node)) for it in status.segments for _ in (it.slot, *it.more_slots)
    )
    return bool(votes) and max(votes.values()) < WRITE_QUORUM


def _machines_of_nodes(status: ClusterStatus) -> dict[str, str]:
    return {each.id: each.machine for each in status.processes if each.role == "storage"}


def main() -> str | None:
    """Return why the pod is not ready."""
    folder = DataDirectory(Path(os.environ["SIXFOLD_DIR"]))
    if not folder.exists() or (machine := folder.load().machine) is None:
        return "this machine has not joined the deployment yet"
    status, marker = status_of(folder), folder.path.with_name(_SPREAD_FILE)
    if is_spread(status):
        marker.touch()
    if reason := next(obstacles(status, machine.name), None):
        return reason
    return (
        None if marker.exists() else "the copies are still in one pod, and move once the others have joined"
    )


if __name__ == "__main__":
    sys.exit(main())
