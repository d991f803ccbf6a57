"""Samples the engine's active sessions once a second, while its clients are active.

With more than about 60 active sessions, it slows down to once in five seconds. Sampling 8 clients takes about 0.2 %
of a core with either engine, and 64 take up to 0.4 % (`python -m bench.load_sampling --seconds 15`).
"""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NoReturn

from cluster.engine import EngineName
from cluster.load import CPU, LoadKey
from db_instance.engines.load_source import ActiveSessions
from db_instance.load.files import LoadInterval
from db_instance.load.history import LoadHistory
from db_instance.load.statements import without_literals
from runtime.clock import Clock, until_tick
from runtime.loops import ErrorLog, Signal

_SAMPLE_S: Final = 1
_SAMPLE_S_MAX: Final = 5
"""A sample stands for the seconds since the previous one, up to this many."""
_CHARACTERS_PER_S: Final = 14_000
_ROW_CHARACTERS: Final = 100
"""A sample's CPU time grows with its text, and a row costs as much as this many characters. Larger samples are
taken less often, so that sampling stays below 0.5 % of a core."""
_RECENT_S: Final = 5
"""The current load is the average of this time, which is the interval of the control plane's metrics."""


class LoadSampler:
    """Turns the engine's samples into the history of the load, and into the instance's metrics."""

    def __init__(self, engine: EngineName, history: LoadHistory, clock: Clock) -> None:
        self.history: Final = history
        self.seconds_by_type: Final = Counter[str]()
        """The time of active sessions since the process has started, by the type of their wait event."""
        self._engine = engine
        self._clock = clock
        self._is_active = False
        self._activated = Signal()
        self._recent: deque[tuple[float, int, int]] = deque(maxlen=_RECENT_S)
        """The monotonic time of each sample, with its session seconds in total and on the CPU."""
        self._errors = ErrorLog("load.not_sampled", Exception, level="info")
        """No failure of a sample is a reason to stop the engine."""

    def set_active(self, is_active: bool) -> None:
        """Start or stop sampling."""
        self._is_active = is_active
        if is_active:
            self._activated.set()

    def current(self) -> tuple[float, float]:
        """Return the current load, and the part of it that is on the CPU."""
        since_s = self._clock.monotonic() - _RECENT_S
        recent = [each for each in self._recent if each[0] > since_s]
        return sum(each[1] for each in recent) / _RECENT_S, sum(each[2] for each in recent) / _RECENT_S

    async def run(self, sample: Callable[[], Awaitable[Sequence[ActiveSessions]]]) -> NoReturn:
        """Sample one run of the engine until cancelled."""
        while True:
            await self._activated.until(lambda: self._is_active)
            sampled_s = self._clock.monotonic()
            while self._is_active:
                found: Sequence[ActiveSessions] = ()
                with self._errors:
                    found, now_s = await sample(), self._clock.monotonic()
                    await self._add(found, min(max(round(now_s - sampled_s), _SAMPLE_S), _SAMPLE_S_MAX))
                    sampled_s = now_s
                await asyncio.sleep(until_tick(_interval_s(found)))
            await self.history.save()

    async def _add(self, found: Sequence[ActiveSessions], weight_s: int) -> None:
        session_s = Counter[LoadKey]()
        for wait, statement, sessions in found:
            session_s[LoadKey(wait, without_literals(self._engine, statement))] += sessions * weight_s
            self.seconds_by_type[wait.partition(":")[0]] += sessions * weight_s
        on_cpu_s = sum(seconds for key, seconds in session_s.items() if key.wait == CPU)
        self._recent.append((self._clock.monotonic(), session_s.total(), on_cpu_s))
        now_s = self._clock.now()
        await self.history.add(LoadInterval(now_s - weight_s, now_s, session_s))


def _interval_s(found: Sequence[ActiveSessions]) -> int:
    characters = sum(_ROW_CHARACTERS + len(each.statement) for each in found)
    return min(_SAMPLE_S + characters // _CHARACTERS_PER_S, _SAMPLE_S_MAX)
