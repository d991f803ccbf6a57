"""Lets a secondary region catch up before a command copies its current state.

A write through a secondary region's cluster endpoint goes to the primary region, and is replicated back with
some lag.
"""

from clients.deployment.control_client import ControlClient
from clients.reporting import remark
from cluster.regions import cluster_option
from proto.regions_pb2 import CatchUpRequest
from volume.errors import InvalidRequest, VolumeBusy


def catch_up(client: ControlClient, cluster: str, at: str | None = None) -> None:
    """Wait until the cluster has applied what the primary region has committed so far, or print a warning.

    The command continues in both cases, because the primary may be lost. `at` is the requested point in time.
    """
    if (at or "now").strip().lower() != "now":
        return
    try:
        client.ask_region(CatchUpRequest(cluster=cluster))
    except VolumeBusy as error:
        remark(f"Warning: {error}. `sixfold regions{cluster_option(cluster)}` shows the lag.")
    except InvalidRequest:
        pass  # it is not a cluster
