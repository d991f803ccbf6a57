"""Resumes a paused cluster for a caller that wants to run SQL. Describing a cluster never resumes it."""

import time
from dataclasses import replace
from typing import Final

from api.control_client import ControlClient
from proto import capacity_pb2, clusters_pb2

_RESUME_S_MAX: Final = 30.0
"""An instance that still does not serve this long after a resume has another problem."""


async def resume(control: ControlClient, cluster: str, what: str) -> None:
    """Resume the cluster. Any database client can do that, so the caller does not need the role `operator`."""
    who = f"{what} (from {control.caller.address})" if control.caller else what
    request = capacity_pb2.WakeRequest(cluster=cluster, who=who)
    await replace(control, caller=None).change(request)


def is_resuming(cluster: clusters_pb2.Cluster) -> bool:
    """Return whether the cluster was resumed recently. This is meaningful only while an instance does not
    serve.
    """
    return not cluster.paused and time.time() - cluster.woken_s < _RESUME_S_MAX
