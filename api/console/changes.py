"""`when` and `diff` for the console. Each is an operation, so a worker does the work."""

import asyncio
from typing import Any, Final

from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.operations import run_operation
from cluster.operations import UNFINISHED, Channel, Kind, OperationState, unpack
from proto.operations_pb2 import CancelOperationRequest

RUN_S_MAX: Final = 110
"""The page waits two minutes for a response."""


_running: Final = asyncio.Semaphore(2)


async def when(control: ControlClient, *, cluster: str, sql: str, time_s: float = 0) -> dict[str, Any]:
    """Find the transaction since `time_s` that changed the query's answer. Without a time, search back from now."""
    return await _run(control, Kind.WHEN, cluster, sql=sql, since_us=round(time_s * 1e6))


async def diff(
    control: ControlClient, *, cluster: str, time_s: float = 0, to_s: float = 0, transaction: str = ""
) -> dict[str, Any]:
    """Show what a transaction has changed, or compare the cluster at `time_s` with its state at `to_s`, or now."""
    if bool(transaction) == bool(time_s):
        raise invalid("diff needs a value for time_s, or else for transaction.")
    if transaction:
        return await _run(control, Kind.DIFF, cluster, transaction=transaction)
    return await _run(control, Kind.DIFF, cluster, times_us=[round(time_s * 1e6), round(to_s * 1e6)])


async def _run(control: ControlClient, kind: Kind, cluster: str, **arguments: object) -> dict[str, Any]:
    if _running.locked():
        raise ApiError("Busy", "The console is already reading the history: try again in a moment.", 429)
    async with _running:
        found = await run_operation(control, kind, cluster, RUN_S_MAX, **arguments)
    if found.state in UNFINISHED:
        await control.change(CancelOperationRequest(id=found.id))
        raise invalid(f"Cancelled after {RUN_S_MAX} s. `sixfold {kind}` has no such limit.")
    if found.state != OperationState.DONE or not found.saved:
        raise invalid(found.error or "The request was interrupted: try again.")
    return {**unpack(found.saved), "notes": [it.text for it in found.lines if it.channel == Channel.NOTICE]}
