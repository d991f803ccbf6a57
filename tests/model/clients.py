"""The clients that commit to one cluster during every command, and enter each commit in its ledger."""

import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from tests.harness.dialects import ERRORS, Connect, Connection
from tests.harness.waiting import becomes_true
from tests.model.commits import Commit, CommitLedger
from tests.model.deployment import DEADLINE_S, eventually
from tests.model.ledger import Rows, Violation

TABLE: Final = "CREATE TABLE commits (id int PRIMARY KEY)"

_CLIENTS: Final = 2
_BETWEEN_COMMITS_S: Final = 0.03
_RECONNECT_S: Final = 0.2

_rows: Final = itertools.count(1)
"""No two clusters get the same row, so a row from the wrong one shows."""


def committed_rows(connect: Connect) -> Rows:
    """The first answer, which must never be stale."""

    def read() -> Rows:
        with connect() as connection:
            return frozenset(id for (id,) in connection.execute("SELECT id FROM commits").fetchall())

    return eventually("no writer", read)


class Clients:
    """Threads that each insert a row at a time, and reconnect after any error. No row is tried twice."""

    def __init__(self, connect: Connect, ledger: CommitLedger) -> None:
        self.connect = connect
        self._ledger = ledger
        self._stop = threading.Event()
        self._may_commit = threading.Event()
        self._may_commit.set()
        self._committing = [threading.Lock() for _ in range(_CLIENTS)]
        for lock in self._committing:
            threading.Thread(target=self._run, args=[lock], daemon=True).start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """No commit is under way in the block, and the ledger has all earlier ones."""
        self._may_commit.clear()
        try:
            for lock in self._committing:
                if not lock.acquire(timeout=DEADLINE_S):
                    raise Violation("a commit hangs", f"for {DEADLINE_S:g} s")
                lock.release()
            yield
        finally:
            self._may_commit.set()

    def stop(self) -> None:
        """Like `paused`, for good."""
        with self.paused():
            self._stop.set()

    def abandon(self) -> None:
        """Stop without waiting for the commits that are under way."""
        self._stop.set()

    def wait_for_commit(self) -> Commit:
        """Return an acknowledged commit that began after this call."""
        now_s, commits = time.time(), self._ledger.current.commits

        def newer() -> list[Commit]:
            return [each for each in commits[-_CLIENTS:] if each.is_acknowledged and each.began_s > now_s]

        found: list[Commit] = []
        if not becomes_true(lambda: found.extend(newer()) or found, DEADLINE_S, 0.02):
            raise Violation("no writer", f"no commit was acknowledged for {DEADLINE_S:g} s")
        return found[-1]

    def _run(self, lock: threading.Lock) -> None:
        while not self._stop.is_set():
            with suppress(*ERRORS), self.connect() as connection:
                (version,) = connection.execute("SELECT version()").fetchone()
                while not self._stop.wait(_BETWEEN_COMMITS_S):
                    with lock:
                        if self._may_commit.is_set() and not self._stop.is_set():
                            self._commit(connection, version)
            self._stop.wait(_RECONNECT_S)

    def _commit(self, connection: Connection, version: str) -> None:
        commit = Commit(next(_rows), time.time(), version=version)
        try:
            connection.execute("INSERT INTO commits VALUES (%s)", [commit.row])
            commit = commit._replace(acknowledged_s=time.time())
        finally:
            self._ledger.current.commits.append(commit)
