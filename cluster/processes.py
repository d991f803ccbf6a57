"""Plans which local processes must be started, frozen, resumed or killed. Pure.

Executing a plan is idempotent.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final

WARNING_CATEGORY: Final = "failure"
"""The category of the events that say that a deadline has led to a weaker result. It is one of AWS's."""

LOOPBACK: Final = "own"
"""The name of the only machine of a loopback deployment."""

RESTART_DELAY_S: Final = 0.2
RESTART_DELAY_S_MAX: Final = 5.0
"""The longest back-off between restarts. It is short, because the user of a local deployment waits for it."""

STABLE_AFTER_S: Final = 10.0
"""After a process has run for this long, its crash count is reset."""


class DesiredState(StrEnum):
    """The desired state of a process."""

    RUNNING = "running"
    PAUSED = "paused"
    KILLED = "killed"
    STOPPED = "stopped"
    """Its cluster is stopped. Only the control plane sets this, and it shuts the process down cleanly."""


@dataclass(frozen=True, slots=True)
class ProcessStatus:
    """A process's desired state, and its state as the operating system reports it."""

    id: str
    role: str
    az: str
    address: str
    wanted: DesiredState
    pid: int | None = None
    """None if the process is not alive."""
    paused: bool = False
    age_s: float = 0.0
    """How long ago the process was started, or found for the first time."""
    crashes: int = 0
    """How many times in a row the process has exited by itself soon after its start."""
    restart_in_s: float = 0.0
    last_exit: str = ""
    shutdown: str = ""
    """The state of an instance whose clean shutdown after SIGTERM is in progress."""
    warnings: tuple[tuple[float, str], ...] = ()
    """The times and messages of its latest warnings, as of its last exit."""


class Action(Enum):
    """An action that brings a process to its desired state."""

    START = auto()
    PAUSE = auto()
    RESUME = auto()
    KILL = auto()


def plan_processes(processes: Iterable[ProcessStatus]) -> dict[str, Action]:
    """Return the action for each process that is not in its desired state."""
    actions = {status.id: _action_for(status) for status in processes}
    return {id: action for id, action in actions.items() if action is not None}


def _action_for(status: ProcessStatus) -> Action | None:
    alive = status.pid is not None
    match status.wanted:
        case DesiredState.RUNNING if not alive:
            return Action.START if status.restart_in_s <= 0 else None
        case DesiredState.RUNNING if status.paused:
            return Action.RESUME
        case DesiredState.PAUSED if alive and not status.paused:
            return Action.PAUSE
        case DesiredState.KILLED if alive:
            return Action.KILL
        case _:
            return None


def restart_delay_s(crashes: int, rng: float) -> float:
    """Return the back-off before the next start. There is none after one crash, since clients are waiting.

    `rng` is a random number in [0, 1), whose jitter keeps processes from restarting in step.
    """
    assert crashes >= 1
    if crashes == 1:
        return 0.0
    longest = min(RESTART_DELAY_S_MAX, RESTART_DELAY_S * float(1 << min(crashes - 2, 16)))
    return longest * (0.5 + rng / 2)


def crashes_after_exit(crashes: int, lived_s: float) -> int:
    return 1 if lived_s >= STABLE_AFTER_S else crashes + 1
