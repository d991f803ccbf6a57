"""A client that inserts a row every 20 ms, and knows when each was acknowledged."""

import threading
import time
from collections.abc import Callable
from itertools import count, pairwise
from typing import Final

from tests.harness.dialects import ERRORS, Connect
from tests.harness.waiting import wait_until

_EVERY_S: Final = 0.02


class WriteProbe:
    """A thread that inserts rows and measures the gaps between their commits."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._numbers = count(1)
        self._acknowledged: list[tuple[int, float]] = []
        """Each row's number, and the time of its answer by time.monotonic()."""
        self._stopping = threading.Event()
        with connect() as connection:
            connection.execute("CREATE TABLE pulse (id bigint PRIMARY KEY)")
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    @property
    def rows(self) -> int:
        return len(self._acknowledged)

    def _run(self) -> None:
        while not self._stopping.wait(_EVERY_S):
            try:
                with self._connect() as connection:
                    while not self._stopping.is_set():
                        number = next(self._numbers)
                        connection.execute("INSERT INTO pulse VALUES (%s)", (number,))
                        self._acknowledged.append((number, time.monotonic()))
                        self._stopping.wait(_EVERY_S)
            except ERRORS:
                continue

    def gap_during(self, action: Callable[[], object]) -> float:
        """The longest time without a commit, from before the action until commits follow each other again."""
        self._until_more()
        first = self.rows - 1
        action()
        self._until_more()
        return max(later - earlier for (_, earlier), (_, later) in pairwise(self._acknowledged[first:]))

    def _until_more(self) -> None:
        wanted = self.rows + 5
        wait_until(lambda: self.rows >= wanted, "more commits", interval_s=_EVERY_S)

    def stop(self) -> None:
        self._stopping.set()

    def lost(self) -> list[int]:
        """The rows that were acknowledged and are not there."""
        told = {number for number, _ in self._acknowledged}
        with self._connect() as connection:
            return sorted(told - {row[0] for row in connection.execute("SELECT id FROM pulse").fetchall()})
