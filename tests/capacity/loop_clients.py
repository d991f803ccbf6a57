"""The loop's clients. Each one writes numbered rows, changes the state of its session, and reads the state back."""

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from tests.capacity.loop_drivers import ERRORS, Driver, code_of, says_state_is_missing
from tests.capacity.loop_states import NO_STATE, SessionState

KILL: Final = "writer killed"
"""The only event that may cost a movable session an error."""

LOST: Final = "acknowledged rows lost"
TWICE: Final = "statements done twice"
HALF: Final = "half transactions"
SILENT: Final = "states lost silently"
PLANNED: Final = "errors of movable sessions in planned events"
FAULTS: Final = (LOST, TWICE, HALF, SILENT, PLANNED)

_WAIT_S_MAX: Final = 0.3
_EAGER_WAIT_S_MAX: Final = 0.01
"""Clients without state are nearly always at work, so that events meet statements."""

_numbers: Final = itertools.count(100_000)


@dataclass
class Ledger:
    """The results that the clients of one cluster received, and the violations found so far."""

    event: str = "start"
    """The current event. It ends when every client has completed another round."""
    resting: bool = False
    ended: bool = False
    acknowledged: list[int] = field(default_factory=list)
    pairs: list[int] = field(default_factory=list)
    """Each N stands for a transaction that writes N and -N."""
    faults: dict[tuple[str, object], str] = field(default_factory=dict)
    allowed: list[tuple[str, str]] = field(default_factory=list)
    """Errors that are no faults: the event and the code."""

    def fault(self, kind: str, key: object, words: str) -> None:
        if (kind, key) not in self.faults:
            self.faults[kind, key] = words
            print(f"FAULT in {self.event}: {kind}: {words}", flush=True)

    def verify(self, acknowledged: Iterable[int], rows: Iterable[int]) -> None:
        """`acknowledged`: as it was before the rows were read."""
        found = Counter(rows)
        for kind, numbers in {
            LOST: [each for each in acknowledged if each not in found],
            TWICE: [each for each, count in found.items() if count > 1],
            HALF: [each for each in self.pairs[:] if (each in found) != (-each in found)],
        }.items():
            for number in numbers:
                self.fault(kind, number, f"row {number}")


class LoopClient(threading.Thread):
    """A thread with one session that holds one kind of state."""

    def __init__(self, ledger: Ledger, driver: type[Driver], state: SessionState, host: str, port: int):
        super().__init__(name=f"{driver.name} with {state.name}", daemon=True)
        self.worked_at_s = 0.0
        """When the last round without an error began."""
        self.rests = False
        self._ledger, self._state = ledger, state
        self._connect = lambda: driver(host, port)
        self._session: Driver | None = None
        self._stored: int | None = None
        """None while the session's state is not known."""

    def run(self) -> None:
        while not self._ledger.ended:
            resting = self._ledger.resting
            if not resting:
                self._try_round()
            elif not self._state.can_move:  # such a session keeps the cluster awake
                self._close()
            self.rests = resting
            is_eager = self._state is NO_STATE and not resting
            time.sleep(random.uniform(0, _EAGER_WAIT_S_MAX if is_eager else _WAIT_S_MAX))
        self._close()

    def _try_round(self) -> None:
        began_s = time.monotonic()
        try:
            self._round()
            self.worked_at_s = began_s
        except ERRORS as error:
            self._note(error)
            self._recover()

    def _round(self) -> None:
        if self._session is None:
            self._session = self._connect()
            for sql in self._state.first:
                self._session.run(sql)
        session = self._session
        if self._stored is not None and self._state.read:
            found = session.run(self._state.read)
            if str(found) != str(self._stored):
                self._ledger.fault(SILENT, next(_numbers), f"{self.name}: {found!r}, not {self._stored}")
                return self._close()
        if self._stored is None or random.random() < 0.1:
            self._stored, number = None, next(_numbers)
            for sql in self._state.store:
                session.run(sql.format(number))
            self._stored = number
        self._write(session, next(_numbers))

    def _write(self, session: Driver, number: int) -> None:
        if random.random() < 0.7:
            session.insert(number)
            self._ledger.acknowledged.append(number)
            return
        self._ledger.pairs.append(number)
        session.run("BEGIN")
        session.insert(number)
        time.sleep(random.uniform(0, 0.03))
        session.insert(-number)
        session.run("COMMIT")
        self._ledger.acknowledged += [number, -number]

    def _note(self, error: Exception) -> None:
        ledger, words = self._ledger, f"{self.name}: {code_of(error)} {' '.join(str(error).split())}"
        if says_state_is_missing(error):
            ledger.fault(SILENT, next(_numbers), words)
            self._stored = None
        elif self._state.can_move and ledger.event != KILL:
            ledger.fault(PLANNED, next(_numbers), words)
        else:
            ledger.allowed.append((ledger.event, code_of(error)))

    def _recover(self) -> None:
        """Keep the session if it still answers, as a pool would. The next round then reads its state."""
        if self._session is None or self._stored is None:
            self._close()
            time.sleep(0.1)
            return
        try:
            self._session.run("ROLLBACK")
        except ERRORS:
            self._close()

    def _close(self) -> None:
        if self._session is not None:
            self._session.close()
        self._session = self._stored = None
