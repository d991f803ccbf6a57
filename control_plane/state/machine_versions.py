"""Rules for the version of Sixfold that each machine has reported last. Pure.

The versions are stored, so that a new leader also knows those of unreachable machines.
"""

from dataclasses import replace
from functools import partial
from typing import Final

from cluster.versions import (
    BEFORE_FORMAT_11,
    BEFORE_FORMAT_12,
    BEFORE_FORMAT_13,
    BEFORE_FORMAT_14,
    BEFORE_FORMAT_15,
    OLDER,
)
from control_plane.state.state import State
from volume.errors import OlderRelease


def record_version(state: State, machine: str, version: str) -> State:
    machines = (replace(each, version=version) if each.name == machine else each for each in state.machines)
    return replace(state, machines=tuple(machines))


def older_machines(state: State) -> list[str]:
    """Return the machines whose release reports no version, or may do so because their version is unknown."""
    return state.machines_running([OLDER])


def _check_none_runs(releases: tuple[str, ...], state: State, feature: str) -> None:
    """Raise OlderRelease unless every machine can read what this feature stores."""
    if older := state.machines_running(releases):
        raise OlderRelease(
            f"{feature} needs this release of Sixfold on every machine: upgrade {', '.join(older)} first"
        )


check_format_11: Final = partial(_check_none_runs, BEFORE_FORMAT_11)
check_format_12: Final = partial(_check_none_runs, BEFORE_FORMAT_12)
check_format_13: Final = partial(_check_none_runs, BEFORE_FORMAT_13)
check_format_14: Final = partial(_check_none_runs, BEFORE_FORMAT_14)
check_format_15: Final = partial(_check_none_runs, BEFORE_FORMAT_15)
