"""What a gateway knows about one cluster, whatever its engine is: the writer, the hold, and the sessions."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, NamedTuple, Protocol

from endpoints.gateway.wire import Wire
from runtime.events import get_logger
from volume.endpoint import Target
from volume.errors import VolumeError

events = get_logger("endpoints")

PATIENCE_S: Final = 60.0
"""How long a client waits for a writer."""
HOLD_S: Final = 30.0
"""A hold ends by itself after this time: its control plane may have died."""
TICK_S: Final = 0.1
_WAKE_AGAIN_S: Final = 1.0
_USE_S: Final = 1.0


class Footing(Enum):
    """What a change of the writer would mean to a session."""

    ATTACHED = auto()
    """It has a connection to the writer, or is making one. A hold waits for it."""
    PARKED = auto()
    """It has no such connection, and can go on with any writer."""
    PINNED = auto()
    """It cannot move, and ends with its writer. A hold lets it work on."""


class GatewaySession(Protocol):
    """A client's session. It tells its gate each change of its footing with `Gate.place`, and its end with `Gate.forget`."""

    def on_hold(self) -> None:
        """Send the writer no new statement while idle. Become PARKED or PINNED as soon as possible."""

    def on_writer(self, writer: Target) -> None:
        """There is a new writer or term. Abort a connection to another one: that one may be frozen."""

    def on_tick(self, now_s: float) -> None:
        """Called each TICK_S while ATTACHED or PINNED: the time to notice that the session is idle."""


class Outlook(NamedTuple):
    """What the control plane says about a cluster."""

    writer: Target | None = None
    """It may not serve yet."""
    paused: bool = False
    quiet_clients: tuple[str, ...] = ()
    hold: int = 0
    pausing: bool = False
    may_pause: bool = False
    stopped: bool = False
    volume: int = 0


class NoWriter(ConnectionError):
    """No writer will come for this client. The text is for the client."""


class VolumeReplaced(NoWriter):
    """The session has worked on a volume that the cluster has left, so its state may refer to commits that are undone."""


class Gate:
    def __init__(
        self, cluster: str, wake: Callable[[str], Awaitable[None]], on_change: Callable[[], None]
    ) -> None:
        """`wake` asks the control plane to resume the cluster for a client. `on_change`: there may be something to report."""
        self.cluster: Final = cluster
        self.outlook = Outlook()
        self.holds = False
        self.in_use = False
        """The cluster may pause, but a client has used it within the last second."""
        self.changes = 0
        """Grows whenever the writer changes, or begins or ceases to serve."""
        self.counts: Counter[str] = Counter()
        """Sessions add to "moved" (it went on with another writer) and "ended" (it was lost with its writer)."""
        self._sessions: dict[Footing, set[GatewaySession]] = {each: set() for each in Footing}
        self._wake = wake
        self._on_change = on_change
        self._news = asyncio.Event()
        self._woke_s = -_WAKE_AGAIN_S
        self._used_s = 0.0
        self._ticks = False
        self._hold_end: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def count(self, footing: Footing) -> int:
        return len(self._sessions[footing])

    @property
    def completed_hold(self) -> int:
        """The hold that waits for no session any more; else 0. Use calls a pause off, so nothing is awaited then."""
        is_complete = not self._sessions[Footing.ATTACHED] or (self.outlook.pausing and self.in_use)
        return self.outlook.hold if self.holds and is_complete else 0

    def note_use(self) -> None:
        """A client that is not quiet works or waits. Its session says so at each tick."""
        if self.outlook.may_pause:
            self._used_s = asyncio.get_running_loop().time()
            if not self.in_use:
                self._check_use()

    def _check_use(self) -> None:
        loop = asyncio.get_running_loop()
        self.in_use = loop.time() < self._used_s + _USE_S
        if self.in_use:
            loop.call_at(self._used_s + _USE_S + TICK_S, self._check_use)
        self._on_change()

    def take(self, outlook: Outlook) -> None:
        before, self.outlook = self.outlook, outlook
        if outlook == before:
            return
        if outlook.writer != before.writer:
            self.changes += 1
        if outlook.writer and not (before.writer and is_same_writer(before.writer, outlook.writer)):
            for session in self._with_server():
                session.on_writer(outlook.writer)
        if outlook.hold != before.hold:
            self._set_hold(outlook.hold != 0)
        self._tell()

    def _set_hold(self, holds: bool) -> None:
        self.holds = holds
        if self._hold_end is not None:
            self._hold_end.cancel()
        if holds:
            self._hold_end = asyncio.get_running_loop().call_later(HOLD_S, self._set_hold, False)
            for session in self._with_server():
                session.on_hold()
        self._tell()

    def _tell(self) -> None:
        self._news.set()
        self._news.clear()
        self._on_change()

    def _with_server(self) -> list[GatewaySession]:
        return [*self._sessions[Footing.ATTACHED], *self._sessions[Footing.PINNED]]

    def place(self, session: GatewaySession, footing: Footing) -> None:
        if session in self._sessions[footing]:
            return
        self.forget(session)
        self._sessions[footing].add(session)
        if footing is not Footing.PARKED and not self._ticks:
            self._tick_later()

    def forget(self, session: GatewaySession) -> None:
        for each in self._sessions.values():
            each.discard(session)
        self._on_change()

    def _tick_later(self) -> None:
        self._ticks = True
        asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._ticks, now_s = False, asyncio.get_running_loop().time()
        if sessions := self._with_server():
            self._tick_later()
        for session in sessions:
            session.on_tick(now_s)

    def has_left(self, volume: int) -> bool:
        """Whether the cluster has replaced this volume. 0 stands for a volume that is not known."""
        return volume != 0 and self.outlook.volume not in (0, volume)

    async def writer(self, who: str, volume: int = 0) -> Target:
        """Wait until a writer serves and no hold is on. Wakes a paused cluster in the name of `who`.

        The caller limits the time, usually to PATIENCE_S. Its session must not be ATTACHED meanwhile.
        `who` is empty for a quiet client. Raises NoWriter if the cluster is stopped, or paused and the client is quiet.
        `volume`: the one that the session has worked on. Raises VolumeReplaced if the cluster has another one now.
        """
        while True:
            writer, paused = self.outlook.writer, self.outlook.paused
            if self.outlook.stopped:
                raise NoWriter("the cluster is stopped or deleted")
            if self.has_left(volume):
                raise VolumeReplaced("the cluster was backtracked or replaced during this session: reconnect")
            if who:
                self.note_use()
            elif paused:
                raise NoWriter("the cluster is paused, and this client is configured not to resume it")
            if writer is not None and writer.serves and not paused and not self.holds:
                return writer
            now_s = asyncio.get_running_loop().time()
            if paused and now_s >= self._woke_s + _WAKE_AGAIN_S:
                self._woke_s = now_s
                self.start(self._try_to_wake(who))
            await self.news(_WAKE_AGAIN_S)
            if not self.outlook.paused:
                self._woke_s = -_WAKE_AGAIN_S

    async def news(self, within_s: float) -> None:
        """Return at the next change of the outlook, or after this time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._news.wait()

    async def _try_to_wake(self, who: str) -> None:
        try:
            await self._wake(who)
        except VolumeError as error:
            events.warning("gateway.not_woken", cluster=self.cluster, reason=str(error))

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a task that ends with the gate at the latest."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()


class Front(Protocol):
    """The protocol of one engine, for one gate."""

    async def serve(self, client: Wire) -> None:
        """Take a new client. The connection stays open after a return, and is closed after OSError or cancellation."""


def is_same_writer(one: Target, other: Target) -> bool:
    return (one.id, one.term, one.sql) == (other.id, other.term, other.sql)
