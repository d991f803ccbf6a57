"""The client of `sixfold demo`: inserts rows through a failover, and remembers which were acknowledged."""

import time
from itertools import count, pairwise
from threading import Event, Thread
from typing import Final, Self

from sixfold.testing.cluster import Cluster, wait_until
from sixfold.testing.drivers import DRIVERS, rows

_RECONNECT_S: Final = 0.02


class Client:
    """A client that inserts into `orders` in a background thread, for the duration of a `with` block."""

    def __init__(self, cluster: Cluster, first_id: int) -> None:
        self._cluster = cluster
        self._driver = DRIVERS[cluster.engine]
        self._ids = count(first_id)
        self._stop = Event()
        self._error: Exception | None = None
        self._thread = Thread(target=self._insert, daemon=True)
        self.acknowledged: Final[dict[int, float]] = {}
        """The time at which each row's commit returned, by row ID."""

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        self._stop.set()
        if error_type is None:  # after an error, a commit may block forever
            self._thread.join()

    def wait_for_rows(self, more: int) -> None:
        wanted = len(self.acknowledged) + more
        wait_until(lambda: len(self.acknowledged) >= wanted or self._error is not None, "the client's rows")
        if self._error is not None:
            raise self._error

    def missing(self) -> int:
        """How many acknowledged rows are not in the table."""
        with self._cluster.connect() as session:
            stored = {id for (id,) in rows(session, "SELECT id FROM orders")}
        return len(self.acknowledged.keys() - stored)

    def longest_gap_s(self) -> float:
        return max(later - earlier for earlier, later in pairwise(self.acknowledged.values()))

    def _insert(self) -> None:
        while not self._stop.is_set():
            try:
                with self._cluster.connect() as session, session.cursor() as cursor:
                    while not self._stop.is_set():
                        id = next(self._ids)  # never reused, because a retry could hide a lost row
                        cursor.execute("INSERT INTO orders VALUES (%s)", [id])
                        self.acknowledged[id] = time.monotonic()
            except self._driver.no_writer:
                self._stop.wait(_RECONNECT_S)
            except self._driver.error as error:
                self._error = error
                return
