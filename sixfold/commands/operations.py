"""Manage long operations: imports, cut-overs, prepared clones, resets and new regions.

Example:
    sixfold operations
    sixfold operations follow shop
"""

from typing import Annotated, Any

import typer

from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from cluster.operations import unpack
from operations.times import format_time
from proto.operations_pb2 import Operation
from sixfold.connections.operations import cancel_and_wait, check_outcome, listed, watch, with_details
from sixfold.display.output import console, json_result, on_interrupt, print_json, text_table
from sixfold.options import AsJson, Deployment

Which = Annotated[
    str,
    typer.Argument(metavar="ID", help="The operation's ID, or a cluster's name for its newest operation."),
]


def list_(deployment: Deployment, as_json: AsJson = False) -> None:
    """List the running operations, and the last ones that have ended.

    Example:
        sixfold operations list
    """
    with deployment.connect() as client:
        found = listed(client)
    if as_json:
        print_json([_fields(each) for each in found])
    elif found:
        rows = (
            (it.id, it.kind, it.cluster, it.state, it.step, _runner(it), format_time(it.started_s))
            for it in found
        )
        console.print(text_table(("id", "kind", "cluster", "state", "step", "runs in", "started"), rows))
    else:
        console.out("There are no operations.")


def follow(deployment: Deployment, id: Which, as_json: AsJson = False) -> None:
    """Show an operation's messages, and wait until it has ended.

    The exit status is 1 if it has failed or was cancelled. Ctrl-C leaves it
    running. Only the role admin sees its messages and its result.

    Example:
        sixfold operations follow shop
    """
    with (
        json_result(as_json) as result,
        deployment.connect() as client,
        on_interrupt("The operation continues."),
    ):
        details = with_details(client, summary := _find(client, id))
        found = watch(client, details or summary, has_details=details is not None)
        result |= _fields(found) | {"error": found.error or None, "result": unpack(found.saved)}
        console.out(_sentence(found))
    check_outcome(found)


def cancel(deployment: Deployment, id: Which, as_json: AsJson = False) -> None:
    """Stop an operation, as Ctrl-C in its command does. Completed steps are not undone.

    Example:
        sixfold operations cancel shop
    """
    with json_result(as_json) as result, deployment.connect() as client:
        found = cancel_and_wait(client, _find(client, id).id)
        result |= _fields(found)
        console.out(_sentence(found))


def _find(client: ControlClient, typed: str) -> Operation:
    if found := [each for each in listed(client) if typed in (each.id, each.cluster)]:
        return found[-1]
    raise CommandFailed(f"no operation has the ID or the cluster {typed!r}; `sixfold operations` lists them")


def _sentence(it: Operation) -> str:
    return f"Operation {it.id} ({it.kind} of {it.cluster}): {it.state}."


def _runner(it: Operation) -> str:
    return "command" if it.in_command else "worker"


def _fields(it: Operation) -> dict[str, Any]:
    names = ("id", "kind", "cluster", "state", "step", "attempt", "started_s")
    return {name: getattr(it, name) for name in names} | {
        "ended_s": it.ended_s or None,
        "runs_in": _runner(it),
    }
