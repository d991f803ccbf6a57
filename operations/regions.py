"""The steps of a new secondary region, from the restore of its backup until it replicates."""

import time
from collections.abc import Callable

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import READY_S_MAX, status_with_retry
from clients.reporting import command
from cluster.errors import CommandFailed
from cluster.operations import OperationStep
from cluster.states import REGION_OK
from operations.clusters.restores import wait_until_restored
from operations.stored.run import Run
from proto import regions_pb2 as pb
from runtime.data_directory import DataDirectory


def join(run: Run) -> None:
    """Bring a new region into service. Its command has registered it with the primary, and requested its restore."""
    run.advance(OperationStep.RESTORING)
    how = command("status", dir=run.dir)
    wait_until_restored(run.client, DataDirectory(run.dir), run.cluster, how)
    run.advance(OperationStep.REPLICATING)
    failure = (
        f"nothing is being replicated: check that the backup is a recent one of {run.arguments['primary']}"
    )
    wait_for_regions(run.client, run.cluster, _is_replicating, failure)


def wait_for_regions(
    client: ControlClient, cluster: str, condition: Callable[[pb.GlobalStatus], bool], failure: str
) -> None:
    deadline_s = time.monotonic() + READY_S_MAX
    while not condition(found := status_with_retry(client, cluster).regions):
        if found.trouble or time.monotonic() > deadline_s:
            states = "; ".join(f"{each.name}: {each.state}" for each in found.members)
            raise CommandFailed(f"{failure} ({found.trouble or states})")
        client.wait_for_change()


def _is_replicating(status: pb.GlobalStatus) -> bool:
    return any(each.name == status.own and each.state == REGION_OK for each in status.members)
