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
from sixfold.options import (
    DEFAULT_DIR,
    AsJson,
    Cluster,
    Control,
    Dir,
    complete_instance,
    resolve_cluster_name,
)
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
    context: typer.Context,
    target: Annotated[
        str,
        typer.Argument(metavar="TARGET", help="A process (s3), zone (az2), machine, `writer` or `reader`."),
    ],
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait for the next writer, or until the reader is back.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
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
    if is_role(target, cluster, dir, control):
        return crash(target, cluster, dir, control, wait=wait, as_json=as_json)
    if wait:
        raise typer.BadParameter(
            "--wait needs the role `writer` or `reader`, because other targets stay killed"
        )
    _print(set_desired_state(dir, control, target, DesiredState.KILLED), "killed", as_json)


def freeze(target: Target, dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """Freeze processes with SIGSTOP, until `sixfold faults thaw`.

    Example:
        sixfold faults freeze s3
    """
    _print(set_desired_state(dir, control, target, DesiredState.PAUSED), "paused", as_json)


def thaw(target: Target, dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """Let frozen processes continue.

    Example:
        sixfold faults thaw s3
    """
    _print(set_desired_state(dir, control, target, DesiredState.RUNNING), "running", as_json)


def restart(target: Target, dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """Start killed processes again.

    Example:
        sixfold faults restart az2
    """
    _print(set_desired_state(dir, control, target, DesiredState.RUNNING), "started", as_json)


def lag(
    length: Length,
    instance: Readers = None,
    for_: For = _FOR,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Make readers lag.

    Example:
        sixfold faults lag 5s
    """
    fault = Fault(FaultKind.LAG, parse_seconds(for_), tuple(instance or ()), parse_seconds(length))
    inject(dir, control, cluster, fault, as_json=as_json)


def stop_replay(
    instance: Readers = None,
    for_: For = _FOR,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Stop the replay on readers.

    Example:
        sixfold faults stop-replay
    """
    fault = Fault(FaultKind.STOP_REPLAY, parse_seconds(for_), tuple(instance or ()))
    inject(dir, control, cluster, fault, as_json=as_json)


def stale_endpoint(
    length: Length,
    for_: For = _FOR,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Lead the cluster endpoint to a reader after each failover.

    Example:
        sixfold faults stale-endpoint 5s
    """
    fault = Fault(FaultKind.STALE_ENDPOINT, parse_seconds(for_), delay_s=parse_seconds(length))
    inject(dir, control, cluster, fault, as_json=as_json)


def slow_storage(
    length: Length,
    for_: For = _FOR,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Add latency to commits and uncached reads.

    Example:
        sixfold faults slow-storage 20ms
    """
    fault = Fault(FaultKind.SLOW_STORAGE, parse_seconds(for_), delay_s=parse_seconds(length))
    inject(dir, control, cluster, fault, as_json=as_json)


def clear(
    kind: Annotated[str | None, typer.Argument(metavar="[KIND]", help="Only this kind, such as lag.")] = None,
    require_effect: Annotated[
        bool, typer.Option("--require-effect", help="Fail if a fault had no effect, or if there is none.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Remove a cluster's faults before they expire, and report what each has done.

    Example:
        sixfold faults clear lag --require-effect
    """
    clear_faults(dir, control, cluster, kind or "", require_effect=require_effect, as_json=as_json)


def _print(processes: list[str], state: str, as_json: bool) -> None:
    with json_result(as_json, processes=processes, state=state):
        # Only --json says "paused" for SIGSTOP, because users know that word from auto-pause.
        print_lines(f"{id} {'frozen' if state == 'paused' else state}" for id in processes)
