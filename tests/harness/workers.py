"""Finds a deployment's stored operations and their worker processes."""

import os
import signal
from contextlib import suppress
from pathlib import Path

from clients.deployment.access import connect
from proto.operations_pb2 import Operation
from sixfold.connections.operations import listed
from tests.harness.real_cluster import Cluster


def operations_of(cluster: Cluster) -> list[Operation]:
    with connect(cluster.folder.path) as client:
        return listed(client)


def worker_pids(id: str) -> list[int]:
    """Return the workers of one operation. Its random ID ends their command lines."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_worker = (process / "cmdline").read_bytes().endswith(f"stored.worker\0{id}\0".encode())
            if is_worker and os.getpgid(pid := int(process.name)) == pid:
                found.append(pid)
    return found


def signal_worker(id: str, number: int = signal.SIGKILL) -> None:
    for pid in worker_pids(id):
        with suppress(ProcessLookupError):
            os.kill(pid, number)
