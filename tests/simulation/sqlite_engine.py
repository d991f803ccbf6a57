"""The simulated instance's engine: an unmodified SQLite, with its rollback journal, on files of the volume.

    engine = SqliteEngine("w1", open_files, may_answer, rng)
    async with engine.session("/bank") as session:
        await session.run("BEGIN IMMEDIATE")
        await session.run("INSERT INTO ...")
        await session.run("COMMIT")                # returns when it is durable

The engine stops responding once the instance's lease has expired. It then counts as killed, and another one
starts on the same files.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Final, TypeVar

import apsw

from tests.simulation import greenlet_bridge
from tests.simulation.open_files import OpenFiles
from tests.simulation.sqlite_files import SqliteVfs

T = TypeVar("T")
_BUSY_TRIES: Final = 250
"""About five seconds."""

_CACHE_PAGES: Final = 6
"""Larger transactions spill into the database file before they commit."""

MODES: Final = (("DELETE", "EXTRA"), ("DELETE", "EXTRA"), ("TRUNCATE", "FULL"), ("PERSIST", "FULL"))
"""Journal modes, each with the `synchronous` that makes a commit durable when it returns."""


class EngineGone(Exception):
    """The engine was killed, or its lease has expired."""


class Session:
    """One connection, for one task at a time."""

    def __init__(self, engine: "SqliteEngine", connection: apsw.Connection) -> None:
        self.connection = connection
        self._engine = engine

    async def run(self, statement: str, bindings: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
        self._engine.check()
        rows = await greenlet_bridge.run(lambda: list(self.connection.execute(statement, bindings)))
        self._engine.check()
        return rows

    async def undo(self) -> None:
        """Roll back any open transaction, after any error."""
        if self.connection.in_transaction:
            await self.run("ROLLBACK")

    def interrupt_after(self, seconds: float) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(seconds, self.connection.interrupt)


class SqliteEngine:
    """One run of the engine, with its connections."""

    def __init__(
        self, name: str, files: OpenFiles, may_answer: Callable[[], bool], rng: random.Random
    ) -> None:
        self.alive = True
        self._name = name
        self._may_answer = may_answer
        self._mode = rng.choice(MODES)
        self._vfs = SqliteVfs(name, files, self._wait)
        self._idle: dict[str, list[Session]] = {}
        self._connections: list[apsw.Connection] = []
        self._calls = 0
        """The number of kernel calls in progress."""
        self._quiet = asyncio.Event()

    def check(self) -> None:
        if self.alive and not self._may_answer():
            self.alive = False
        if not self.alive:
            raise EngineGone("the engine is gone")

    @asynccontextmanager
    async def session(self, database: str) -> AsyncIterator[Session]:
        """Connect to a database. An unfinished transaction is rolled back afterwards."""
        self.check()
        idle = self._idle.setdefault(database, [])
        session = idle.pop() if idle else await self._connect(database)
        try:
            yield session
        except asyncio.CancelledError:
            self.alive = False  # a client is cancelled only when its process dies
            raise
        finally:
            if self.alive:
                await session.undo()
                idle.append(session)

    async def _connect(self, database: str) -> Session:
        connection = await greenlet_bridge.run(apsw.Connection, database, vfs=self._name)
        self._connections.append(connection)
        session = Session(self, connection)
        connection.set_busy_handler(self._wait_for_lock)
        journal, synchronous = self._mode
        for setting in (
            "page_size=8192",
            "temp_store=MEMORY",
            f"cache_size={_CACHE_PAGES}",
            f"journal_mode={journal}",
            f"synchronous={synchronous}",
        ):
            await session.run(f"PRAGMA {setting}")
        return session

    async def kill(self) -> None:
        """Kill only the engine, as with SIGKILL. Returns once none of its calls is left in the kernel."""
        self.alive = False
        while self._calls:
            self._quiet.clear()
            await self._quiet.wait()

    def close(self) -> None:
        """Release the dead engine's resources."""
        self.alive = False
        for connection in self._connections:
            try:
                connection.close(True)
            except EngineGone:
                continue  # its files are closed anyway
        self._vfs.unregister()

    def _wait(self, work: Awaitable[T]) -> T:
        """Called by SQLite, inside a statement."""
        if not self.alive:
            work.close()  # type: ignore[attr-defined]
            raise EngineGone("the engine is gone")
        self._calls += 1
        try:
            return greenlet_bridge.park(work)
        except OSError:
            raise
        except BaseException:
            self.alive = False  # the instance's process is killed, or fenced
            raise
        finally:
            self._calls -= 1
            if not self._calls:
                self._quiet.set()

    def _wait_for_lock(self, tries: int) -> bool:
        """Called by SQLite while another connection has the lock that a statement needs."""
        if tries >= _BUSY_TRIES:
            return False
        self._wait(asyncio.sleep(min(0.02, 0.001 * (tries + 1))))
        return True
