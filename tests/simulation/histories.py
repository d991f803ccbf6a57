"""The list-append and register workloads, whose histories are checked at the end.

The checkers (tests/harness/checkers) know nothing about the database. They verify strict serializability of
the list transactions, and linearizability of each register.
"""

import asyncio
import random
from itertools import count
from typing import Final

from tests.harness.checkers import list_append, register
from tests.harness.checkers.history import Outcome
from tests.harness.checkers.list_append import Append, Read, Transaction
from tests.harness.checkers.register import Operation
from tests.simulation.bank import EXPECTED
from tests.simulation.instance import Instance
from tests.simulation.sqlite_engine import Session

LISTS: Final = 3
REGISTERS: Final = 2

DATABASE: Final = "/histories"
"""A separate file, so that these transactions run concurrently with the bank's."""

_CREATE: Final = (
    "CREATE TABLE IF NOT EXISTS list (id INTEGER PRIMARY KEY AUTOINCREMENT, key INTEGER, value INTEGER)",
    "CREATE TABLE IF NOT EXISTS register (key INTEGER PRIMARY KEY, value INTEGER)",
)


class Histories:
    """The clients of both workloads, with their recorded histories."""

    def __init__(self, rng: random.Random) -> None:
        self.transactions: list[Transaction] = []
        self.operations: list[Operation] = []
        self.closed = False
        """Whether clients have stopped starting transactions."""
        self._rng = rng
        self._ids = count(1)
        self._values = count(1)

    def verify(self) -> None:
        """Raise AssertionError if no order of the transactions explains the history."""
        problems = list_append.check(self.transactions)
        assert not problems, f"lists: {problems[0]}"
        problems = register.check(self.operations)
        assert not problems, f"registers: {problems[0]}"

    async def set_up(self, instance: Instance) -> None:
        """Create the tables. Raises the errors in `EXPECTED`."""
        async with instance.session(DATABASE) as session:
            for statement in _CREATE:
                await session.run(statement)

    async def client(self, instance: Instance) -> None:
        while not self.closed:
            await asyncio.sleep(self._rng.expovariate(4.0))
            work = self._rng.choice([self._append, self._read_lists, self._register])
            await work(instance)

    # Lists

    async def _append(self, instance: Instance) -> None:
        """Read and append in one transaction."""
        begin, outcome = _now(), Outcome.FAILED
        done: list[Append | Read] = []
        try:
            async with instance.session(DATABASE) as session:
                if self._rng.random() < 0.3:  # it writes on the snapshot that it has read
                    await session.run("BEGIN")
                    done.append(await _read_list(session, self._rng.randrange(LISTS)))
                else:
                    await session.run("BEGIN IMMEDIATE")
                for _ in range(self._rng.randint(1, 3)):
                    await self._operate(session, done)
                outcome = Outcome.UNKNOWN
                await session.run("COMMIT")
            outcome = Outcome.OK
        except EXPECTED:
            pass
        finally:
            self._note(begin, outcome, done)

    async def _operate(self, session: Session, done: list[Append | Read]) -> None:
        key = self._rng.randrange(LISTS)
        if self._rng.random() < 0.3:
            done.append(await _read_list(session, key))
            return
        append = Append(key, next(self._values))
        done.append(append)  # before the request, because it may take effect whatever the outcome
        await session.run("INSERT INTO list (key, value) VALUES (?, ?)", (key, append.value))

    async def _read_lists(self, instance: Instance) -> None:
        """Read some lists in one snapshot."""
        begin, outcome = _now(), Outcome.FAILED
        done: list[Append | Read] = []
        try:
            async with instance.session(DATABASE) as session:
                await session.run("BEGIN")
                for key in range(LISTS):
                    done.append(await _read_list(session, key))
                await session.run("ROLLBACK")
            outcome = Outcome.OK
        except EXPECTED:
            pass
        finally:
            self._note(begin, outcome, done)

    def _note(self, begin: float, outcome: Outcome, done: list[Append | Read]) -> None:
        self.transactions.append(Transaction(next(self._ids), begin, _now(), outcome, tuple(done)))

    # Registers

    async def _register(self, instance: Instance) -> None:
        key, kind = self._rng.randrange(REGISTERS), self._rng.choice(["read", "write", "cas"])
        if kind == "read":
            await self._read_register(instance, key)
        else:
            await self._change_register(instance, key, kind)

    async def _read_register(self, instance: Instance, key: int) -> None:
        begin = _now()
        try:
            async with instance.session(DATABASE) as session:
                value = await _value_of(session, key)
        except EXPECTED:
            return
        self.operations.append(Operation(key, "read", begin, _now(), Outcome.OK, value))

    async def _change_register(self, instance: Instance, key: int, kind: str) -> None:
        begin, outcome = _now(), Outcome.FAILED
        value, expected = next(self._values), None
        change = "INSERT OR REPLACE INTO register VALUES (?, ?)"
        try:
            async with instance.session(DATABASE) as session:
                if kind == "write":
                    outcome = Outcome.UNKNOWN
                    await session.run(change, (key, value))
                else:
                    await session.run("BEGIN IMMEDIATE")
                    expected = await _value_of(session, key)
                    await session.run(change, (key, value))
                    outcome = Outcome.UNKNOWN
                    await session.run("COMMIT")
            outcome = Outcome.OK
        except EXPECTED:
            pass
        finally:
            self.operations.append(Operation(key, kind, begin, _now(), outcome, value, expected))


def _now() -> float:
    return asyncio.get_running_loop().time()


async def _read_list(session: Session, key: int) -> Read:
    rows = await session.run("SELECT value FROM list WHERE key = ? ORDER BY id", (key,))
    return Read(key, tuple(value for (value,) in rows))


async def _value_of(session: Session, key: int) -> int | None:
    rows = await session.run("SELECT value FROM register WHERE key = ?", (key,))
    return rows[0][0] if rows else None
