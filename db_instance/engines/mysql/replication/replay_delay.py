"""Holds back a reader's transactions for a drill.

SOURCE_DELAY counts whole seconds, and so adds up to two. Here the applier instead runs only up to the transactions
that the reader had received one delay earlier.
"""

import time
from collections import deque
from typing import Final, NamedTuple

from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.replication.conflicts import POSITIONS
from db_instance.engines.mysql.sessions import SqlSession, query_client_text
from runtime.loops import Signal

_SAMPLES_PER_DELAY: Final = 50
_POLL_S: Final = (0.01, 0.1)
"""The least and the greatest interval between two looks at the received transactions."""


class _Sample(NamedTuple):
    """The GTID set that the reader had received at a monotonic time."""

    time_s: float
    received: str


class ReplayDelay:
    """Decides how far the applier may run."""

    def __init__(self, session: SqlSession) -> None:
        self._session = session
        self._delay_s = 0.0
        self._changed = Signal()
        self._samples: deque[_Sample] = deque()
        """Those that are not applied yet, oldest first."""

    @property
    def holds_commit(self) -> bool:
        return bool(self._samples)

    def set(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._changed.set()

    async def until_due(self, wanted: str) -> str:
        """Wait until a transaction is due, and return the GTID set after which the applier must stop. Raises SqlError.

        That is never later than the GTID `wanted`. Without a delay, it is `wanted`, which is empty for no limit.
        """
        while self._delay_s:
            await self._sample()
            due_s, due = time.monotonic() - self._delay_s, ""
            low_s, high_s = _POLL_S
            wait_s = min(max(self._delay_s / _SAMPLES_PER_DELAY, low_s), high_s)
            for each in self._samples:
                if each.time_s > due_s:
                    wait_s = min(wait_s, each.time_s - due_s)
                    break
                due = each.received
            if due:
                return wanted if wanted and gtids.is_within(wanted, due) else due
            await self._changed.wait(wait_s)
        self._samples.clear()
        return wanted

    async def _sample(self) -> None:
        for row in await query_client_text(self._session, POSITIONS, ""):
            received, executed = gtids.text_of(row["received"]), gtids.text_of(row["executed"])
            last = self._samples[-1] if self._samples else None
            if last is None or (
                last.received != received
                and time.monotonic() - last.time_s >= self._delay_s / _SAMPLES_PER_DELAY
            ):
                self._samples.append(_Sample(time.monotonic(), received))
            while self._samples and gtids.is_within(self._samples[0].received, executed):
                self._samples.popleft()
