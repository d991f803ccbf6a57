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
from sixfold.display.output import json_result, print_lines
from sixfold.options import DEFAULT_DIR, AsJson, Cluster, Control, Dir, complete_instance
from volume.ids import MAIN_VOLUME

Target = Annotated[str, typer.Argument(metavar="TARGET", help="A process (s3), zone (az2) or machine.")]
Readers = Annotated[
    list[str] | None,
    typer.Option("--instance", metavar="ID", autocompletion=complete_instance, help="Only this reader."),
]
For = Annotated[str, typer.Option("--for", metavar="LENGTH", help="At most an hour.")]
Length = Annotated[str, typer.Argument(metavar="LENGTH", help="Such as 5s or 20ms.")]

_FOR: Final = "5m"


def kill(target: Target, dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """Kill processes with SIGKILL, until `sixfold faults restart`.

    Example:
        sixfold faults kill az2
    """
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
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Remove a cluster's faults before they expire.

    Example:
        sixfold faults clear lag
    """
    clear_faults(dir, control, cluster, kind or "", as_json=as_json)


def _print(processes: list[str], state: str, as_json: bool) -> None:
    with json_result(as_json, processes=processes, state=state):
        # Only --json says "paused" for SIGSTOP, because users know that word from auto-pause.
        print_lines(f"{id} {'frozen' if state == 'paused' else state}" for id in processes)
