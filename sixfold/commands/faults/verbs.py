"""Inject faults, to rehearse failures.

Example:
    sixfold faults kill az2
    sixfold faults restart az2
"""

from typing import Annotated, Final

import typer

from cluster.faults import Fault, FaultKind
from cluster.processes import DesiredState
from sixfold.commands.faults.injection import clear_faults, inject, parse_seconds
from sixfold.commands.faults.processes import set_desired_state
from sixfold.commands.faults.roles import ROLES, crash, is_role
from sixfold.display.output import json_result, print_lines
from sixfold.options import AsJson, Cluster, Deployment, complete_instance, resolve_cluster_name
from volume.ids import MAIN_VOLUME

Target = Annotated[str, typer.Argument(metavar="TARGET", help="A process (s3), zone (az2) or machine.")]
Readers = Annotated[
    list[str] | None,
    typer.Option("--instance", metavar="ID", autocompletion=complete_instance, help="Only this reader."),
]
For = Annotated[str, typer.Option("--for", metavar="LENGTH", help="At most an hour.")]
Length = Annotated[str, typer.Argument(metavar="LENGTH", help="Such as 5s or 20ms.")]

_FOR: Final = "5m"


def kill(
    deployment: Deployment,
    context: typer.Context,
    target: Annotated[
        str,
        typer.Argument(metavar="TARGET", help="A process (s3), zone (az2), machine, `writer` or `reader`."),
    ],
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait for the next writer, or until the reader is back.")
    ] = False,
    cluster: Annotated[  # it is checked only for a role, because other targets need no control plane
        str,
        typer.Option(metavar="NAME", envvar="SIXFOLD_CLUSTER", help="The cluster of `writer` or `reader`."),
    ] = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Kill processes with SIGKILL, until `sixfold faults restart`.

    `writer` and `reader` crash such an instance of the cluster, which then restarts by itself.

    Example:
        sixfold faults kill az2
        sixfold faults kill writer --wait
    """
    cluster = resolve_cluster_name(context, cluster) if target in ROLES else cluster
    if is_role(target, cluster, deployment):
        return crash(target, cluster, deployment, wait=wait, as_json=as_json)
    if wait:
        raise typer.BadParameter(
            "--wait needs the role `writer` or `reader`, because other targets stay killed"
        )
    _print(set_desired_state(deployment, target, DesiredState.KILLED), "killed", as_json)


def freeze(deployment: Deployment, target: Target, as_json: AsJson = False) -> None:
    """Freeze processes with SIGSTOP, until `sixfold faults thaw`.

    Example:
        sixfold faults freeze s3
    """
    _print(set_desired_state(deployment, target, DesiredState.PAUSED), "paused", as_json)


def thaw(deployment: Deployment, target: Target, as_json: AsJson = False) -> None:
    """Let frozen processes continue.

    Example:
        sixfold faults thaw s3
    """
    _print(set_desired_state(deployment, target, DesiredState.RUNNING), "running", as_json)


def restart(deployment: Deployment, target: Target, as_json: AsJson = False) -> None:
    """Start killed processes again.

    Example:
        sixfold faults restart az2
    """
    _print(set_desired_state(deployment, target, DesiredState.RUNNING), "started", as_json)


def lag(
    deployment: Deployment,
    length: Length,
    instance: Readers = None,
    for_: For = _FOR,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Make readers lag.

    Example:
        sixfold faults lag 5s
    """
    fault = Fault(FaultKind.LAG, parse_seconds(for_), tuple(instance or ()), parse_seconds(length))
    inject(deployment, cluster, fault, as_json=as_json)


def stop_replay(
    deployment: Deployment,
    instance: Readers = None,
    for_: For = _FOR,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Stop the replay on readers.

    Example:
        sixfold faults stop-replay
    """
    fault = Fault(FaultKind.STOP_REPLAY, parse_seconds(for_), tuple(instance or ()))
    inject(deployment, cluster, fault, as_json=as_json)


def stale_endpoint(
    deployment: Deployment,
    length: Length,
    for_: For = _FOR,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Lead the cluster endpoint to a reader after each failover.

    Example:
        sixfold faults stale-endpoint 5s
    """
    fault = Fault(FaultKind.STALE_ENDPOINT, parse_seconds(for_), delay_s=parse_seconds(length))
    inject(deployment, cluster, fault, as_json=as_json)


def slow_storage(
    deployment: Deployment,
    length: Length,
    for_: For = _FOR,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Add latency to commits and uncached reads.

    Example:
        sixfold faults slow-storage 20ms
    """
    fault = Fault(FaultKind.SLOW_STORAGE, parse_seconds(for_), delay_s=parse_seconds(length))
    inject(deployment, cluster, fault, as_json=as_json)


def clear(
    deployment: Deployment,
    kind: Annotated[str | None, typer.Argument(metavar="[KIND]", help="Only this kind, such as lag.")] = None,
    require_effect: Annotated[
        bool, typer.Option("--require-effect", help="Fail if a fault had no effect, or if there is none.")
    ] = False,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Remove a cluster's faults before they expire, and report what each has done.

    Example:
        sixfold faults clear lag --require-effect
    """
    clear_faults(deployment, cluster, kind or "", require_effect=require_effect, as_json=as_json)


def _print(processes: list[str], state: str, as_json: bool) -> None:
    with json_result(as_json, processes=processes, state=state):
        # Only --json says "paused" for SIGSTOP, because users know that word from auto-pause.
        print_lines(f"{id} {'frozen' if state == 'paused' else state}" for id in processes)
