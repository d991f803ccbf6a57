"""Inject faults into a process, a zone or a machine, to rehearse failures.

Example:
    sixfold faults kill az2
    sixfold faults restart az2
"""

from typing import Annotated

import typer

from cluster.processes import DesiredState
from sixfold.deployment.faults import set_desired_state
from sixfold.display.output import json_result, print_lines
from sixfold.options import DEFAULT_DIR, AsJson, Control, Dir

Target = Annotated[
    str, typer.Argument(metavar="TARGET", help="A process such as s3, a zone such as az2, or a machine.")
]


def kill(target: Target, dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """Kill processes with SIGKILL. They stay down until `sixfold faults restart`.

    Example:
        sixfold faults kill az2
    """
    _print(set_desired_state(dir, control, target, DesiredState.KILLED), "killed", as_json)


def freeze(target: Target, dir: Dir = DEFAULT_DIR, control: Control = None, as_json: AsJson = False) -> None:
    """Freeze processes with SIGSTOP. They stay frozen until `sixfold faults thaw`.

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


def _print(processes: list[str], state: str, as_json: bool) -> None:
    with json_result(as_json, processes=processes, state=state):
        # Only --json says "paused" for SIGSTOP, because users know that word from auto-pause.
        print_lines(f"{id} {'frozen' if state == 'paused' else state}" for id in processes)
