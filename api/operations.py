"""Starts stored operations for the API and the console, and waits for them."""

import json
import time
from typing import Final

from api.control_client import ControlClient
from cluster.operations import UNFINISHED, Kind, OperationState
from proto import operations_pb2 as pb
from proto.control_pb2 import DeleteClusterRequest
from volume.errors import ImportRuns

_DELETE_S_MAX: Final = 45.0


async def run_operation(
    control: ControlClient, kind: Kind, cluster: str, wait_s: float, **secrets: object
) -> pb.Operation:
    """Return the operation once it has ended, or as it is after `wait_s`."""
    deadline_s = time.monotonic() + wait_s
    request = pb.StartOperationRequest(kind=kind, cluster=cluster, secrets=json.dumps(secrets))
    found = await control.ask(request, pb.Operation)
    while found.state in UNFINISHED and time.monotonic() < deadline_s:
        found = await control.ask(pb.GetOperationRequest(id=found.id), pb.Operation)
    return found


async def delete_cluster(control: ControlClient, name: str) -> None:
    """Delete a cluster, and what its import has created at the source. Raises ImportRuns if that fails."""
    try:
        await control.change(DeleteClusterRequest(name=name))
    except ImportRuns:
        found = await run_operation(control, Kind.DELETE, name, _DELETE_S_MAX)
        if found.state not in (OperationState.RUNNING, OperationState.DONE):
            raise ImportRuns(f"cannot delete {name}: {found.error or 'the deletion was cancelled'}") from None
