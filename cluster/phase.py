"""The lifecycle of a cluster or snapshot, as one phase with a table of transitions.

The phase itself is not stored. It follows from four stored flags and from the mark in the volume's name
(cluster/volume_names.py). A transition writes the flags; a rename enters or leaves the phases of the marks:

    CREATING, RESTORING --rename--> the phases of TRANSITIONS --backtrack--> RETIRED;  any phase --> DELETED
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from cluster import volume_names


class Phase(Enum):
    """Where a cluster is in its lifecycle. Its instances are meant to run only in RUNNING."""

    CREATING = auto()
    RESTORING = auto()
    RUNNING = auto()
    """Also the phase of a snapshot, which has no instances."""
    RESTARTING = auto()
    """Its processes must stop before they start again."""
    PAUSED = auto()
    """It is auto-paused until a client connects."""
    PAUSED_RESTARTING = auto()
    """It is auto-paused, and its processes must stop before it can run again."""
    STOPPING = auto()
    STOPPED = auto()
    RETIRED = auto()
    """Its cluster has left this volume in a backtrack."""
    DELETING = auto()
    DELETED = auto()


class Transition(Enum):
    """An event that changes the phase."""

    STOP = auto()
    START = auto()
    PAUSE = auto()
    RESUME = auto()
    RESTART = auto()
    """The addresses of the instances have changed."""
    HALTED = auto()
    """All processes have stopped."""
    DELETE = auto()


class Flags(NamedTuple):
    """The stored form of a phase, as in `ClusterSpec`."""

    stopped: bool = False
    stopping: bool = False
    paused: bool = False
    deleting: bool = False


PAUSED_PHASES: Final = (Phase.PAUSED, Phase.PAUSED_RESTARTING)
STOPPED_PHASES: Final = (Phase.STOPPING, Phase.STOPPED)

TRANSITIONS: Final = {
    Transition.STOP: dict.fromkeys((Phase.RUNNING, Phase.RESTARTING, *PAUSED_PHASES), Phase.STOPPING),
    Transition.START: {Phase.STOPPING: Phase.RESTARTING, Phase.STOPPED: Phase.RUNNING},
    Transition.PAUSE: {Phase.RUNNING: Phase.PAUSED},
    Transition.RESUME: {Phase.PAUSED: Phase.RUNNING, Phase.PAUSED_RESTARTING: Phase.RESTARTING},
    Transition.RESTART: {
        Phase.RUNNING: Phase.RESTARTING,
        Phase.PAUSED: Phase.PAUSED_RESTARTING,
        Phase.STOPPED: Phase.STOPPING,
    },
    Transition.HALTED: {
        Phase.RESTARTING: Phase.RUNNING,
        Phase.PAUSED_RESTARTING: Phase.PAUSED,
        Phase.STOPPING: Phase.STOPPED,
    },
    Transition.DELETE: dict.fromkeys(set(Phase) - {Phase.DELETING, Phase.DELETED}, Phase.DELETING),
}
"""For each transition, the next phase by the current one. In any other phase the transition has no effect."""


def phase_of(flags: Flags, volume: str = "") -> Phase:
    """Return the phase. The name of the volume may be left out if it is a cluster's, which has no mark."""
    if volume_names.is_deleted(volume):
        return Phase.DELETED
    if flags.deleting:
        return Phase.DELETING
    if volume_names.is_creating(volume):
        return Phase.CREATING
    if volume_names.is_restoring(volume):
        return Phase.RESTORING
    if volume_names.is_retired(volume):
        return Phase.RETIRED
    if flags.stopped:
        return Phase.STOPPING if flags.stopping else Phase.STOPPED
    if flags.paused:
        return Phase.PAUSED_RESTARTING if flags.stopping else Phase.PAUSED
    return Phase.RESTARTING if flags.stopping else Phase.RUNNING


def flags_for(phase: Phase, before: Flags) -> Flags:
    """Return the flags that store the result of a transition."""
    if phase is Phase.DELETING:  # reports and the usage meter still show whether it was stopped or paused
        return before._replace(deleting=True)
    return Flags(phase in STOPPED_PHASES, phase in TRANSITIONS[Transition.HALTED], phase in PAUSED_PHASES)
