"""The Data API's database connections: their number, their timeouts, and the open transactions.

A connection serves one call or one transaction and is then closed, so no session state reaches another
caller.
"""

import asyncio
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from api.data.session import OUTCOME_UNKNOWN, DataSession, unavailable
from api.data.target import CallTarget
from api.errors import ApiError, bad_request, database_error

T = TypeVar("T")
Work = Callable[[DataSession], Awaitable[T]]

_BROKEN_KEPT: Final = 1000


@dataclass(frozen=True)
class Limits:
    """The Data API's limits on concurrency and time."""

    connections: int = 64
    transactions: int = 48
    """Fewer than `connections`, so that forgotten transactions cannot lock out single statements."""
    waiting_calls: int = 500
    connect_s: float = 10
    call_s: float = 45
    idle_s: float = 180
    lifetime_s: float = 24 * 3600


@dataclass
class _Transaction:
    """An open transaction and its connection."""

    id: str
    target: CallTarget
    session: DataSession
    ends_s: float
    """The end of its maximum lifetime, on the event loop's clock."""
    expiry: asyncio.TimerHandle | None = None
    """The idle timer; None while a call uses the transaction."""


class Connections:
    """Opens connections within the limits, and tracks the open transactions."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._free = asyncio.Semaphore(limits.connections)
        self._waiting = 0
        self._beginning = 0
        self._transactions: dict[str, _Transaction] = {}
        self._broken: deque[str] = deque(maxlen=_BROKEN_KEPT)
        """Transactions that an error has aborted. Clients roll back after an error, and that rollback must
        succeed.
        """
        self._tasks: set[asyncio.Future[Any]] = set()

    async def run(
        self, target: CallTarget, transaction_id: str, work: Work[T], *, continue_after_timeout: bool = False
    ) -> T:
        """Run `work` in the transaction, if one is given. With `continue_after_timeout`, it continues after the call times
        out.
        """
        if transaction_id:
            return await self._within_time(
                self._in_transaction(self._take(target, transaction_id), work), continue_after_timeout
            )
        return await self._within_time(self._autocommit(target, work), continue_after_timeout)

    async def begin(self, target: CallTarget) -> str:
        if len(self._transactions) + self._beginning >= self._limits.transactions:
            raise _busy(f"{self._limits.transactions} transactions are open. Commit or roll back some")
        self._beginning += 1
        try:
            session = await self._open(target)
        finally:
            self._beginning -= 1
        ends_s = asyncio.get_running_loop().time() + self._limits.lifetime_s
        transaction = _Transaction(secrets.token_urlsafe(48), target, session, ends_s)
        self._transactions[transaction.id] = transaction
        await self._within_time(self._in_transaction(transaction, lambda session: session.begin()))
        return transaction.id

    async def commit(self, target: CallTarget, transaction_id: str) -> None:
        transaction = self._take(target, transaction_id)
        try:
            await self._within_time(transaction.session.commit())
        except ApiError as error:
            if error.code == "DatabaseErrorException" and transaction.session.usable:
                self._broken.append(transaction_id)  # the engine has refused, so nothing was committed
            raise
        finally:
            await self._end(transaction)

    async def rollback(self, target: CallTarget, transaction_id: str) -> None:
        if transaction_id in self._broken:
            return
        transaction = self._take(target, transaction_id)
        try:
            await self._within_time(transaction.session.rollback())
        except ApiError:
            pass  # the engine rolls back when the connection closes
        finally:
            await self._end(transaction)

    def _take(self, target: CallTarget, transaction_id: str) -> _Transaction:
        transaction = self._transactions.get(transaction_id)
        if not transaction or transaction.target.owner != target.owner:
            raise ApiError(
                "TransactionNotFoundException",
                f"Transaction {transaction_id} is not found. It has ended or expired, or has another cluster or secret.",
            )
        if target.database not in ("", transaction.target.database):
            raise bad_request("Name the same database as in BeginTransaction, or none.")
        if not transaction.expiry:
            raise database_error("Transaction is still running a query")
        transaction.expiry.cancel()
        transaction.expiry = None
        return transaction

    async def _autocommit(self, target: CallTarget, work: Work[T]) -> T:
        session = await self._open(target)
        try:
            async with asyncio.timeout(self._limits.lifetime_s):
                return await work(session)
        finally:
            await self._close(session)

    async def _in_transaction(self, transaction: _Transaction, work: Work[T]) -> T:
        try:
            async with asyncio.timeout_at(transaction.ends_s):
                return await work(transaction.session)
        finally:
            if transaction.session.usable:
                loop = asyncio.get_running_loop()
                due_s = min(loop.time() + self._limits.idle_s, transaction.ends_s)
                transaction.expiry = loop.call_at(due_s, lambda: self._start(self._end(transaction)))
            else:
                self._broken.append(transaction.id)
                await self._end(transaction)

    async def _within_time(self, work: Awaitable[T], continue_after_timeout: bool = False) -> T:
        task = self._start(work)
        try:
            return await asyncio.wait_for(
                asyncio.shield(task) if continue_after_timeout else task, self._limits.call_s
            )
        except TimeoutError:
            outcome = (
                "The statement keeps running."
                if continue_after_timeout
                else f"It is cancelled. {OUTCOME_UNKNOWN}. See continueAfterTimeout."
            )
            raise ApiError(
                "StatementTimeoutException", f"The call took longer than {self._limits.call_s:g} s. {outcome}"
            ) from None

    def _start(self, work: Awaitable[T]) -> "asyncio.Future[T]":
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: "asyncio.Future[T]") -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # Otherwise asyncio would log the engine's message, which may quote user data.

    async def _open(self, target: CallTarget) -> DataSession:
        await self._acquire_slot()
        try:
            async with asyncio.timeout(self._limits.connect_s):
                return await target.connect()
        except BaseException as error:
            self._free.release()
            if isinstance(error, TimeoutError):
                raise unavailable(f"no login within {self._limits.connect_s:g} s") from None
            raise

    async def _acquire_slot(self) -> None:
        full = _busy(f"All {self._limits.connections} connections of the Data API are in use")
        if self._waiting >= self._limits.waiting_calls:
            raise full
        self._waiting += 1
        try:
            async with asyncio.timeout(self._limits.connect_s):
                await self._free.acquire()
        except TimeoutError:
            raise full from None
        finally:
            self._waiting -= 1

    async def _end(self, transaction: _Transaction) -> None:
        if self._transactions.pop(transaction.id, None):
            await self._close(transaction.session)

    async def _close(self, session: DataSession) -> None:
        try:
            await session.close()
        finally:
            self._free.release()


def _busy(reason: str) -> ApiError:
    return ApiError("ServiceUnavailableError", f"{reason}. Try again later.")
