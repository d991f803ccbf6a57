"""Rules for the version of Sixfold that each machine has reported last. Pure.

The versions are stored, so that a new leader also knows those of unreachable machines.
"""

from dataclasses import replace

from cluster.versions import BEFORE_FORMAT_15
from control_plane.state.state import State
from volume.errors import OlderRelease


def record_version(state: State, machine: str, version: str) -> State:
    machines = (replace(each, version=version) if each.name == machine else each for each in state.machines)
    return replace(state, machines=tuple(machines))


def check_format_15(state: State, feature: str) -> None:
    """Raise OlderRelease unless every machine can read what this feature stores."""
    if older := state.machines_running(BEFORE_FORMAT_15):
        raise OlderRelease(
            f"{feature} needs this release of Sixfold on every machine: upgrade {', '.join(older)} first"
        )
