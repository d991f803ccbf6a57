"""The bank workload, and its ledger of what each client requested and was told.

Transactions transfer money between accounts and insert padding, and each adds a row to `ledger`. A
transaction is refused (rolled back or never committed: it must be absent), acknowledged (it must be present
for ever), or in doubt (either outcome is allowed, but it is final and atomic).
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import apsw

from tests.simulation.instance import Instance
from tests.simulation.sqlite_engine import EngineGone, Session
from volume.errors import VolumeError

EXPECTED: Final = (EngineGone, VolumeError, apsw.BusyError, apsw.InterruptError)
"""The errors that a client may get during a fault."""

DATABASE: Final = "/bank"
ACCOUNTS: Final = 12
BALANCE: Final = 100

_CREATE = (
    "CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL)",
    "CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, source INTEGER, target INTEGER,"
    " amount INTEGER, padding BLOB)",
    "CREATE INDEX IF NOT EXISTS ledger_by_source ON ledger (source, amount)",
    f"INSERT OR IGNORE INTO account SELECT value, {BALANCE} FROM"
    f" (WITH RECURSIVE n(value) AS (SELECT 1 UNION ALL SELECT value + 1 FROM n WHERE value < {ACCOUNTS})"
    " SELECT value FROM n)",
)


_INSERT_MANY: Final = (
    "INSERT INTO ledger SELECT -value, 1, 1, 0, ? FROM"
    " (WITH RECURSIVE n(value) AS (SELECT 1 UNION ALL SELECT value + 1 FROM n WHERE value < 100) SELECT value FROM n)"
)

_UPDATE_MANY: Final = "UPDATE ledger SET padding = ? WHERE id > (SELECT max(id) - 40 FROM ledger)"


@dataclass(slots=True)
class Ledger:
    """The expected outcome of every transaction."""

    refused: set[int] = field(default_factory=set)
    in_doubt: set[int] = field(default_factory=set)
    acknowledged: set[int] = field(default_factory=set)
    decided: set[int] = field(default_factory=set)
    """In doubt, and then seen by a reader: it must not disappear."""
    gone: set[int] = field(default_factory=set)
    """In doubt, and absent after a later writer took over: it must not reappear."""
    asked: int = 0

    def owed(self) -> set[int]:
        """Return the transactions that a reader must see if it starts now at the newest writer."""
        return self.acknowledged | self.decided

    def verify(self, seen: set[int], owed: set[int]) -> None:
        """Check the rows that a reader saw, given those that it was required to see when it started."""
        lost = owed - seen
        assert not lost, f"acknowledged but missing: {sorted(lost)}"
        ghosts = seen & (self.refused | self.gone)
        assert not ghosts, f"refused and there: {sorted(ghosts)}"
        unknown = seen - self.acknowledged - self.in_doubt - self.decided
        assert not unknown, f"present but never requested: {sorted(unknown)}"
        self.decided |= seen & self.in_doubt

    def settle(self, seen: set[int], before: set[int]) -> None:
        """Record that a new writer has taken over: a transaction that was in doubt `before` and is absent
        stays absent.
        """
        self.gone |= before - seen - self.acknowledged


class Bank:
    """The clients of the bank workload."""

    def __init__(self, rng: random.Random, ledger: Ledger, padding_max: int) -> None:
        self._rng = rng
        self._ledger = ledger
        self._padding_max = padding_max
        self._rate = rng.choice([3.0, 10.0])
        """Transactions per second of each client."""
        self.large_next = False
        """Whether the next transaction changes many pages, as a bulk load does."""
        self.closed = False
        """Whether clients have stopped starting transactions."""
        self.reads = 0
        self.cancelled = 0
        self.on_acknowledged: Callable[[Instance], None] = lambda _instance: None

    async def set_up(self, instance: Instance) -> None:
        """Create the tables. Raises the errors in `EXPECTED`."""
        async with instance.session(DATABASE) as session:
            await session.run("BEGIN IMMEDIATE")
            for statement in _CREATE:
                await session.run(statement)
            await session.run("COMMIT")

    async def client(self, instance: Instance) -> None:
        """Run one client, which issues transactions one after another despite errors."""
        while not self.closed:
            await asyncio.sleep(self._rng.expovariate(self._rate))
            try:
                await self._transaction(instance)
            except EXPECTED:
                continue

    async def _transaction(self, instance: Instance) -> None:
        ledger, rng = self._ledger, self._rng
        ledger.asked += 1
        number = ledger.asked
        ledger.refused.add(number)
        async with instance.session(DATABASE) as session:
            await session.run("BEGIN IMMEDIATE")
            await self._write(session, number)
            large = rng.random() < 0.1
            if self.large_next:
                self.large_next = False
                await session.run(_UPDATE_MANY, (rng.randbytes(rng.choice([400, 3_000])),))
            elif large:  # so that pages leave SQLite's cache before the commit, or before it is rolled back
                change = "UPDATE ledger SET padding = ? WHERE id % 3 = ?"
                await session.run(change, (rng.randbytes(rng.choice([1, 400])), number % 3))
                if rng.random() < 0.5:
                    await self._insert_and_roll_back(session)
            if rng.random() < 0.1:
                await self._cancel(session)
            if rng.random() < (0.4 if large else 0.1):
                await session.run("ROLLBACK")
                return
            ledger.refused.discard(number)
            ledger.in_doubt.add(number)
            try:
                await session.run("COMMIT")
            except apsw.BusyError:  # readers hold their lock too long; SQLite has changed nothing yet
                ledger.in_doubt.discard(number)
                ledger.refused.add(number)
                raise
        ledger.in_doubt.discard(number)
        ledger.acknowledged.add(number)
        self.on_acknowledged(instance)

    async def _write(self, session: Session, number: int) -> None:
        rng = self._rng
        source, target = rng.sample(range(1, ACCOUNTS + 1), 2)
        amount = rng.randint(1, 20)
        padding = rng.randbytes(rng.randint(0, self._padding_max)) if rng.random() < 0.3 else b""
        change = "UPDATE account SET balance = balance + ? WHERE id = ?"
        await session.run(change, (-amount, source))
        if rng.random() < 0.3:
            await asyncio.sleep(rng.uniform(0, 0.01))
        await session.run(change, (amount, target))
        row = (number, source, target, amount, padding)
        await session.run("INSERT INTO ledger VALUES (?, ?, ?, ?, ?)", row)

    async def _insert_and_roll_back(self, session: Session) -> None:
        """Insert rows and roll them back, after their pages have left SQLite's cache and the file has grown."""
        await session.run("SAVEPOINT before")
        await session.run(_INSERT_MANY, (self._rng.randbytes(400),))
        await session.run("ROLLBACK TO before")

    async def _cancel(self, session: Session) -> None:
        """Cancel a statement halfway, and continue the transaction.

        The error propagates if SQLite has rolled back the whole transaction.
        """
        await session.run("SAVEPOINT cancelled")
        interrupt = session.interrupt_after(self._rng.choice([0.0, 0.0005, 0.005, 0.05]))
        try:
            change = self._rng.choice([_INSERT_MANY, _UPDATE_MANY])
            await session.run(change, (self._rng.randbytes(400),))
        except apsw.InterruptError:
            self.cancelled += 1
            if not session.connection.in_transaction:
                raise
        finally:
            interrupt.cancel()
        await session.run("ROLLBACK TO cancelled")

    async def reader(self, instance: Instance, rate: float = 4.0) -> None:
        """Run a reader, which checks that each snapshot has only whole transactions and is repeatable."""
        while not self.closed:
            await asyncio.sleep(self._rng.expovariate(rate))
            try:
                await self._snapshot(instance)
                self.reads += 1
            except EXPECTED:
                continue

    async def _snapshot(self, instance: Instance) -> None:
        owed = self._ledger.owed()  # also at a writer that was replaced, because its lease has expired then
        async with instance.session(DATABASE) as session:
            await session.run("BEGIN")
            seen = await self.read_ledger(session)
            await asyncio.sleep(self._rng.uniform(0, 0.1))
            assert await self.read_ledger(session) == seen, "a snapshot changed"
            await session.run("ROLLBACK")
        self._ledger.verify(seen, owed)

    async def read_ledger(self, session: Session) -> set[int]:
        """Return the visible transactions, and check that each is whole. Call this inside a transaction."""
        balances = dict(await session.run("SELECT id, balance FROM account"))
        rows = await session.run("SELECT id, source, target, amount FROM ledger")
        if not balances:
            assert not rows
            return set()
        expected = dict.fromkeys(range(1, ACCOUNTS + 1), BALANCE)
        for _, source, target, amount in rows:
            expected[source] -= amount
            expected[target] += amount
        assert balances == expected, f"a partial transaction: {balances} instead of {expected}"
        return {row[0] for row in rows}
