"""Database load: the average number of active sessions, by wait event and statement. Pure."""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final, NamedTuple

CPU: Final = "CPU"
"""The wait event of a session that waits for nothing that the engine reports."""

OTHER_STATEMENTS: Final = ""
"""Stands for the statements that a limit has left out, so that their load still counts."""

KEEP_S: Final = 24 * 3600
STEPS_MAX: Final = 1440
SESSIONS_MAX: Final = 500
"""An instance lists at most this many sessions, the idle ones last."""

ACTIVE_S: Final = 10
"""An engine is sampled until its clients have been idle for this long."""


class LoadKey(NamedTuple):
    """What an active session waits for, and the statement that it runs."""

    wait: str
    statement: str


class ClientSession(NamedTuple):
    """A client's session, as the engine shows it now."""

    id: int
    """PostgreSQL's process id, or MySQL's connection id."""
    user: str
    database: str
    client: str
    state: str
    """"active", "idle in transaction" or "idle"; PostgreSQL has a few more."""
    wait: str
    """Empty unless the session is active."""
    seconds: float
    """The time in this state."""
    statement: str
    """The current statement. PostgreSQL shows the last one of a session that is not active."""
    blocked_by: tuple[int, ...] = ()
    """The sessions that hold a lock for which this one waits."""


def heaviest(amounts: Mapping[LoadKey, float], limit: int) -> dict[LoadKey, float]:
    """Keep the `limit` largest amounts, the largest first, and add the rest to OTHER_STATEMENTS."""
    kept: defaultdict[LoadKey, float] = defaultdict(float)
    for rank, key in enumerate(sorted(amounts, key=lambda key: -amounts[key])):
        kept[key if rank < limit else LoadKey(key.wait, OTHER_STATEMENTS)] += amounts[key]
    return dict(kept)


class LoadSummary:
    """The load of a time range: of each statement as a whole, and of each wait event in equal steps."""

    def __init__(self, since_s: float, until_s: float, steps: int) -> None:
        assert since_s < until_s and steps > 0
        self.since_s, self.until_s = since_s, until_s
        self.statements: Final[defaultdict[LoadKey, float]] = defaultdict(float)
        self.series: Final[defaultdict[str, list[float]]] = defaultdict(lambda: [0.0] * steps)
        self._steps = steps

    def add(self, start_s: float, end_s: float, session_s: Mapping[LoadKey, float]) -> None:
        """Add the session time of an interval. It is spread evenly, and only the part within the range counts."""
        first_s, last_s = max(start_s, self.since_s), min(end_s, self.until_s)
        if first_s >= last_s:
            return
        range_s = self.until_s - self.since_s
        by_wait: defaultdict[str, float] = defaultdict(float)
        for key, seconds in session_s.items():
            load = seconds / (end_s - start_s)
            by_wait[key.wait] += load
            self.statements[key] += load * (last_s - first_s) / range_s
        first, last = (self._steps * (each - self.since_s) / range_s for each in (first_s, last_s))
        for step in range(int(first), min(int(last) + 1, self._steps)):
            for wait, load in by_wait.items():
                self.series[wait][step] += load * (min(last, step + 1) - max(first, step))
