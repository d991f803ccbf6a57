"""Plans which processes of the local cluster must be started, paused, resumed or killed. Pure.

Carrying out a plan twice does no harm.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final

RESTART_DELAY_S: Final = 0.2
RESTART_DELAY_S_MAX: Final = 5.0
"""The longest pause between two tries. It is short, because the user of a local cluster waits for it."""

STEADY_AFTER_S: Final = 10.0
"""After a process has lived for this long, its crashes are counted from the beginning again."""


class Wanted(StrEnum):
    """What a process of the local cluster should be doing."""

    RUNNING = "running"
    PAUSED = "paused"
    KILLED = "killed"
    STOPPED = "stopped"
    """Its cluster is stopped. Only the control plane sets this, and ends the process cleanly."""


@dataclass(frozen=True, slots=True)
class ProcessFacts:
    """One process of the local cluster: what it should be doing, and what the operating system says about it."""

    id: str
    role: str
    az: str
    address: str
    wanted: Wanted
    pid: int | None = None
    """None if the process is not alive."""
    paused: bool = False
    age_s: float = 0.0
    """How long ago the process was started, or found for the first time."""
    crashes: int = 0
    """How many times in a row the process has ended by itself soon after its start."""
    restart_in_s: float = 0.0
    last_exit: str = ""


class Action(Enum):
    START = auto()
    PAUSE = auto()
    RESUME = auto()
    KILL = auto()


def plan_processes(processes: Iterable[ProcessFacts]) -> dict[str, Action]:
    """By process: what must be done to it. Processes that already do what is wanted are left out."""
    actions = {facts.id: _action_for(facts) for facts in processes}
    return {id: action for id, action in actions.items() if action is not None}


def _action_for(facts: ProcessFacts) -> Action | None:
    alive = facts.pid is not None
    match facts.wanted:
        case Wanted.RUNNING if not alive:
            return Action.START if facts.restart_in_s <= 0 else None
        case Wanted.RUNNING if facts.paused:
            return Action.RESUME
        case Wanted.PAUSED if alive and not facts.paused:
            return Action.PAUSE
        case Wanted.KILLED if alive:
            return Action.KILL
        case _:
            return None


def restart_delay_s(crashes: int, dice: float) -> float:
    """How long to wait before the next start: not at all after one crash, since clients wait.

    `dice` in [0, 1) keeps processes from starting in step.
    """
    assert crashes >= 1
    if crashes == 1:
        return 0.0
    longest = min(RESTART_DELAY_S_MAX, RESTART_DELAY_S * float(1 << min(crashes - 2, 16)))
    return longest * (0.5 + dice / 2)


def crashes_after_exit(crashes: int, lived_s: float) -> int:
    return 1 if lived_s >= STEADY_AFTER_S else crashes + 1
