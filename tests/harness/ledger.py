"""Clients that record the outcome of each transaction, and the comparison of that record with the database.

Each transfer between accounts adds a row to `ledger`. A transaction is refused (it must be absent), acknowledged
(it must be present for ever), or in doubt: present or absent, but atomic, and final after the first verification.
"""

import random
import threading
from dataclasses import dataclass
from itertools import count
from typing import Final

from tests.harness import mysql_dialect
from tests.harness.dialects import ERRORS, Connect, Connection, dialect_of
from tests.harness.waiting import wait_until

ACCOUNTS: Final = 20
BALANCE: Final = 1_000
_ROLLED_BACK: Final = 0.1
_CLIENTS: Final = 4
_DEADLINE_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class Verdict:
    """The differences between the ledger and the database. It is true if there are none."""

    rows: int
    lost: list[int]
    """Acknowledged, or seen before, and not there."""
    ghosts: list[int]
    """Refused, never asked for, or missing at an earlier verification, but present."""
    half: list[str]
    """Balances that the rows do not explain."""

    def __bool__(self) -> bool:
        """Is all as it was promised?"""
        return not (self.lost or self.ghosts or self.half)


class Ledger:
    """The outcome of every transfer, as the clients saw it. It is thread-safe."""

    def __init__(self, connect: Connect, *, several_writers: bool = False) -> None:
        """`several_writers`: a transfer may lose a conflict, and a server may be outside its group."""
        self.connect = connect
        self.several_writers = several_writers
        self.conflicts = 0
        self.acknowledged: set[int] = set()
        self.refused: set[int] = set()
        self.in_doubt: set[int] = set()
        self.shown: set[int] = set()
        """What readers have shown. It may never be taken back, acknowledged or not."""
        self.doubts = 0
        """How many were ever in doubt."""
        self._numbers = count(1)
        self._lock = threading.Lock()

    def set_up(self) -> None:
        with self.connect() as connection:
            connection.execute("CREATE TABLE account (id bigint PRIMARY KEY, balance bigint NOT NULL)")
            connection.execute(
                "CREATE TABLE ledger (id bigint PRIMARY KEY, source bigint, target bigint, amount bigint)"
            )
            for number in range(ACCOUNTS):
                connection.execute("INSERT INTO account VALUES (%s, %s)", (number, BALANCE))

    def begin(self) -> int:
        """A transaction's number. Until its COMMIT is sent it is refused."""
        with self._lock:
            number = next(self._numbers)
            self.refused.add(number)
            return number

    def known(self) -> set[int]:
        """The transactions that must be present now."""
        with self._lock:
            return set(self.acknowledged)

    def move(self, number: int, source: set[int], target: set[int]) -> None:
        with self._lock:
            source.discard(number)
            target.add(number)

    def lose_conflict(self, number: int) -> None:
        self.move(number, self.in_doubt, self.refused)
        with self._lock:
            self.conflicts += 1

    def verify(self) -> Verdict:
        """Compare the database with the recorded outcomes. No client may run meanwhile."""
        with self.connect() as connection:
            seen, half = read_transfers(connection)
        lost = sorted((self.acknowledged | self.shown) - seen)
        ghosts = sorted(seen - self.acknowledged - self.in_doubt)
        self.doubts += len(self.in_doubt)
        # The transactions in doubt are now decided, and their outcome must not change.
        self.acknowledged |= seen & self.in_doubt
        self.refused |= self.in_doubt - seen
        self.in_doubt.clear()
        return Verdict(len(seen), lost, ghosts, half)


def read_transfers(connection: Connection) -> tuple[set[int], list[str]]:
    """Return the transactions in the database, and the balances that they do not explain."""
    with connection.transaction():
        balances = dict(connection.execute("SELECT id, balance FROM account").fetchall())
        rows = connection.execute("SELECT id, source, target, amount FROM ledger").fetchall()
    expected = dict.fromkeys(range(ACCOUNTS), BALANCE)
    for _, source, target, amount in rows:
        expected[source] -= amount
        expected[target] += amount
    half = [
        f"account {each}: {balances.get(each)} instead of {balance}"
        for each, balance in expected.items()
        if balances.get(each) != balance
    ]
    if sum(balances.values()) != ACCOUNTS * BALANCE:
        half.append(f"the sum of all balances is {sum(balances.values())}")
    return {row[0] for row in rows}, half


class Client(threading.Thread):
    """A thread that transfers money on one connection, until the connection breaks or `stop` is called."""

    def __init__(self, ledger: Ledger, rng: random.Random, rest_s: float = 0.0) -> None:
        """`rest_s`: between two transfers."""
        super().__init__(daemon=True)
        self._ledger = ledger
        self._rng = rng
        self._rest_s = rest_s
        self._stopping = threading.Event()
        self._unexpected: Exception | None = None
        self.start()

    def check(self) -> None:
        """Raises what ended it, unless that was the end of the server."""
        if self._unexpected is not None:
            raise self._unexpected

    def stop(self) -> None:
        self._stopping.set()
        self.wait_until_cut_off()

    def wait_until_cut_off(self) -> None:
        """Return when the server is gone. Raises what else ended the client."""
        self.join(30)
        assert not self.is_alive(), "a client waits for an answer that does not come"
        self.check()

    def run(self) -> None:
        try:
            with self._ledger.connect() as connection:
                while not self._stopping.wait(self._rest_s):
                    self._try(connection, self._ledger.begin())
        except ERRORS as error:
            has_left = self._ledger.several_writers and mysql_dialect.is_outside_the_group(error)
            if not has_left and not dialect_of(error).is_gone(error):
                self._unexpected = error
        except Exception as error:
            self._unexpected = error

    def _try(self, connection: Connection, number: int) -> None:
        try:
            self._transfer(connection, number)
        except ERRORS as error:
            if not (self._ledger.several_writers and mysql_dialect.is_conflict(error)):
                raise
            self._ledger.lose_conflict(number)
            connection.rollback()

    def _transfer(self, connection: Connection, number: int) -> None:
        ledger, rng = self._ledger, self._rng
        source, target = rng.sample(range(ACCOUNTS), 2)
        amount = rng.randint(1, 50)
        connection.execute("BEGIN")
        # In the order of their numbers: two transfers in opposite directions would wait for each other.
        for account, change in sorted([(source, -amount), (target, amount)]):
            connection.execute("UPDATE account SET balance = balance + %s WHERE id = %s", (change, account))
        connection.execute("INSERT INTO ledger VALUES (%s, %s, %s, %s)", (number, source, target, amount))
        if rng.random() < _ROLLED_BACK:
            connection.rollback()
            return
        ledger.move(number, ledger.refused, ledger.in_doubt)
        connection.commit()
        ledger.move(number, ledger.in_doubt, ledger.acknowledged)


def run_clients(ledger: Ledger, rng: random.Random, clients: int, rest_s: float = 0.0) -> list[Client]:
    return [Client(ledger, random.Random(rng.random()), rest_s) for _ in range(clients)]


class Load:
    """Clients that connect again when their server is lost."""

    def __init__(self, ledger: Ledger, rng: random.Random, rest_s: float = 0.0) -> None:
        self._ledger = ledger
        self._rest_s = rest_s
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(random.Random(rng.random()),), daemon=True)
            for _ in range(_CLIENTS)
        ]
        self._failed: Exception | None = None
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(60)
            assert not thread.is_alive(), "a client waits for an answer that does not come"
        if self._failed is not None:
            raise self._failed

    def _run(self, rng: random.Random) -> None:
        while not self._stopping.is_set():
            client = Client(self._ledger, rng, self._rest_s)
            while client.is_alive() and not self._stopping.wait(0.1):
                pass
            try:
                client.stop()
            except Exception as error:
                self._failed = error
                return


def until_acknowledged(ledger: Ledger, more: int) -> None:
    """Wait for so many more commits."""
    wanted = len(ledger.acknowledged) + more
    wait_until(lambda: len(ledger.acknowledged) >= wanted, "more acknowledged commits", _DEADLINE_S, 0.002)
