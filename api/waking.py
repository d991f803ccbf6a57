"""Wakes a paused cluster for a caller that wants to run SQL. Looking at a cluster never wakes it."""

import time
from dataclasses import replace
from typing import Final

from api.plane import Plane
from proto import capacity_pb2, clusters_pb2

_RESUME_S_MAX: Final = 30.0
"""An instance that does not serve so long after a wake-up has another problem."""


async def wake(plane: Plane, cluster: str, what: str) -> None:
    """Any client of the database can wake it, so the caller needs no right to operate."""
    who = f"{what} (from {plane.visitor.address})" if plane.visitor else what
    request = capacity_pb2.WakeRequest(cluster=cluster, who=who)
    await replace(plane, visitor=None).ask(request, capacity_pb2.CapacityReply)


def is_resuming(cluster: clusters_pb2.Cluster) -> bool:
    """Only meaningful while an instance does not serve."""
    return not cluster.paused and time.time() - cluster.woken_s < _RESUME_S_MAX
