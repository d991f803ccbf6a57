"""A client's session, which outlives its connections to writers.

Normally, callbacks forward the bytes. Whenever something else may be due, `_advance` chooses the next step.
Steps that wait (capturing the state, attaching to a writer) run one at a time in a task, and the client's
bytes are buffered meanwhile.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Final

from cluster.routing.endpoint import Target
from endpoints.gateway.cluster_proxy import PinState, is_same_writer
from endpoints.gateway.connection import Connection
from endpoints.gateway.passthrough import PassthroughSession
from endpoints.gateway.postgres.backend import Backend
from endpoints.gateway.postgres.failed_transaction import UNKNOWN
from endpoints.gateway.postgres.login import SessionRefused
from endpoints.gateway.postgres.lost_transaction import LostTransaction
from endpoints.gateway.postgres.messages import (
    TERMINATE,
    WHOLE_BYTES_MAX,
    BadMessage,
    Startup,
    error,
    fatal,
    field,
    ready,
)
from endpoints.gateway.postgres.prepared import original_error
from endpoints.gateway.postgres.protocol_state import (
    FAILED,
    IDLE,
    is_one_request,
    misses_sequence,
    needs_server,
    replaces_unnamed,
)
from endpoints.gateway.postgres.shared_state import SharedState, send_cancel
from runtime.logs import get_logger

events = get_logger("endpoints")

ASK_AFTER_S: Final = 0.2
PARK_AFTER_S: Final = 60.0
PARK_FOR_PAUSE_AFTER_S: Final = 5.0
HALF_MESSAGE_S: Final = 30.0
_CANCELLED: Final = error("57014", "canceling statement due to user request") + ready(b"I")


class PostgresSession:
    """A PostgreSQL session that can move between writers. It implements `GatewaySession`."""

    def __init__(self, client: Connection, startup: Startup, shared_state: SharedState, who: str) -> None:
        """`who` names the client when it resumes the cluster. It is empty for a quiet client."""
        self._client = client
        self._startup = startup
        self._shared_state = shared_state
        self._proxy = shared_state.proxy
        self._who = who
        self._backend = Backend(client, startup, shared_state, self._place)
        self._exchange = self._backend.exchange
        self._key = b""
        self._unsent = self._unreceived = b""
        self._server: Connection | None = None
        self._step: asyncio.Task[None] | None = None
        self._is_closed = False
        self._pin = ""
        """Why the session could not move at the last capture."""
        self._is_captured = True
        """Whether the session has run nothing since the last capture."""
        self._has_run = False
        """Whether the session has run anything since the last tick."""
        self._idle_since_s = 0.0
        self._changes = 0
        """The cluster's count of writer changes when the session last attached."""
        self._termination_error = b""
        """The error with which a server terminated the idle session."""
        self._half_message: asyncio.TimerHandle | None = None

    def begin(self) -> None:
        self._start(self._log_in)

    async def _log_in(self) -> None:
        login_result = await self._backend.attach(self._who, is_first=True)
        server, writer = self._backend.connection, self._backend.writer
        assert server is not None and writer is not None
        self._client.write(login_result.messages if login_result else b"")
        if login_result is None or self._startup.replicates:
            self._unregister()
            PassthroughSession(self._proxy, self._client, server, writer)
            return
        self._key = login_result.key
        self._shared_state.cancellers[self._key] = self._cancel
        self._on_attached()
        self._client.follow(self._on_client, self._on_client_eof, self._on_client_eof)
        if self._shared_state.is_crowded(self._idle_since_s) and not self._unsent and not self._is_closed:
            self._park()

    async def _resume(self) -> None:
        if replaces_unnamed(self._unsent):  # parsing the old one again might wait for a migration's lock
            self._exchange.unnamed = b""
        await self._backend.attach(self._who, is_first=False)
        if self._changes != self._proxy.changes:
            self._proxy.counts["moved"] += 1
        elif self._termination_error:  # the writer never changed, so somebody terminated this session
            raise SessionRefused(self._termination_error)
        self._on_attached()

    def _on_attached(self) -> None:
        assert self._backend.connection is not None
        self._changes, self._termination_error = self._proxy.changes, b""
        self._idle_since_s = asyncio.get_running_loop().time()
        self._client.pair(self._backend.connection)

    async def _capture_state(self) -> None:
        pin, self._is_captured = await self._backend.capture_state(), True
        if pin and pin != self._pin:
            events.info("gateway.pinned", cluster=self._proxy.cluster, user=self._startup.user, reason=pin)
        self._pin = pin
        self._place(PinState.PINNED if pin else PinState.ATTACHED)

    # Forwarding

    def _on_client(self, data: bytes) -> None:
        if self._unsent:
            data = self._unsent + data
        if self._server is None or (self._backend.sequences_pending and self._needs_sequences(data)):
            self._unsent = data
            if len(data) > 2 * WHOLE_BYTES_MAX:
                self._client.pause()
            return self._advance()
        try:
            size = self._exchange.sent(data)
        except BadMessage as problem:
            return self._close(fatal("08P01", str(problem)))
        self._unsent = data[size:]
        if size:
            self._server.write(data[:size])
            self._backend.known, self._is_captured, self._has_run = None, False, True
        if self._unsent or self._exchange.client_left:
            self._await_rest()

    def _on_server(self, data: bytes) -> None:
        if self._unreceived:
            data = self._unreceived + data
        size = self._exchange.received(data)
        self._unreceived = data[size:]
        self._client.write(data[:size])
        if self._exchange.fatal_error:
            self._on_server_lost()
        elif self._exchange.placeholder_error:
            self._replace_placeholder_error()
        elif self._proxy.holds and not self._pin and self._exchange.is_idle:
            self._advance()

    def _replace_placeholder_error(self) -> None:
        exchange, self._backend.retries_stale = self._exchange, True
        while skipped := exchange.placeholder_error:
            replacement, rest = original_error(self._unreceived[:skipped]), self._unreceived[skipped:]
            exchange.placeholder_error = 0
            size = exchange.received(rest)
            self._unreceived = rest[size:]
            self._client.write(replacement + rest[:size])
        if exchange.fatal_error:
            self._on_server_lost()
        else:
            self._advance()

    def _needs_sequences(self, unsent: bytes) -> bool:
        may_capture = self._exchange.is_quiet and self._exchange.status != FAILED
        return bool(unsent) and may_capture and self._backend.needs_sequences(unsent)

    def _await_rest(self) -> None:
        if self._half_message is not None:
            self._half_message.cancel()
        self._half_message = asyncio.get_running_loop().call_later(HALF_MESSAGE_S, self._on_rest_missing)

    def _on_rest_missing(self) -> None:
        if self._unsent or self._exchange.client_left:
            if self._step or self._exchange.is_in_mid_request or self._client.waits_for_peer:
                return self._await_rest()
            self._close(fatal("08P01", f"the rest of a message has not come within {HALF_MESSAGE_S:.0f} s"))

    # Choosing the next step

    def _advance(self) -> None:
        if self._step is not None or self._is_closed:
            return
        server = self._backend.connection
        if server is None:
            self._resume_if_needed()
        elif self._proxy.holds and not self._pin and self._exchange.is_idle:
            if self._backend.known is None:
                return self._start(self._capture_state)
            self._park()
            self._resume_if_needed()
        elif self._needs_sequences(self._unsent):
            self._start(self._backend.restore_sequences)
        elif self._server is None:
            self._server = server
            self._client.resume()
            server.follow(self._on_server, self._on_server_lost)
            if self._server is server and self._unsent:
                self._on_client(b"")
        if self._client.is_at_eof:
            self._on_client_eof()

    def _resume_if_needed(self) -> None:
        try:
            if self._unsent.startswith(TERMINATE):
                self._close()
            elif needs_server(self._unsent):
                self._start(self._resume)
            elif self._unsent:
                self._await_rest()
        except BadMessage as problem:
            self._close(fatal("08P01", str(problem)))

    def _start(self, step: Callable[[], Awaitable[None]]) -> None:
        self._stop_forwarding()
        self._step = self._proxy.start(self._take_step(step))

    async def _take_step(self, step: Callable[[], Awaitable[None]]) -> None:
        try:
            await step()
        except SessionRefused as refusal:
            self._proxy.counts["ended"] += bool(self._key)
            self._close(refusal.response)
        except BadMessage as problem:
            self._close(fatal("08P01", str(problem)))
        except OSError:
            self._on_server_lost()
        except BaseException:
            self._close()
            raise
        self._step = None
        self._advance()

    def _stop_forwarding(self) -> None:
        if self._server is not None:
            self._server.unfollow()
            self._server.unread[:0] = self._unreceived
            self._server, self._unreceived = None, b""

    def _park(self) -> None:
        assert self._backend.connection is not None
        self._stop_forwarding()
        self._backend.connection.write(TERMINATE)
        self._backend.detach()
        self._client.resume()

    def _place(self, pin_state: PinState) -> None:
        if not self._is_closed:
            self._proxy.place(self, pin_state)

    # The callbacks of GatewaySession

    def on_hold(self) -> None:
        if not self._is_captured:
            self._pin = ""
            self._place(PinState.ATTACHED)
        self._advance()

    def on_writer(self, writer: Target) -> None:
        connection, old = self._backend.connection, self._backend.writer
        if connection is not None and old is not None and not is_same_writer(old, writer):
            connection.abort()

    def on_tick(self, now_s: float) -> None:
        if self._has_run or not self._exchange.is_idle:
            self._has_run, self._idle_since_s = False, now_s
            if self._who:
                self._proxy.record_activity()
        elif self._server is not None:
            idle_s, is_crowded = now_s - self._idle_since_s, self._shared_state.is_crowded(now_s)
            stays_s = PARK_FOR_PAUSE_AFTER_S if self._proxy.route.may_pause else PARK_AFTER_S
            known = self._backend.known
            if known is not None and known.statements and not self._proxy.route.may_pause:
                stays_s = math.inf  # preparing them again is slow, and waits for a migration's locks
            if known is not None and (is_crowded or idle_s >= stays_s):
                self._park()
            elif not self._is_captured and (
                is_crowded or (idle_s >= ASK_AFTER_S and self._shared_state.may_capture(now_s))
            ):
                self._start(self._capture_state)

    async def _cancel(self, host: str) -> None:
        if self._server is not None and self._backend.writer is not None:
            await send_cancel(self._backend.writer, self._backend.key, host)
        elif self._exchange.is_idle and is_one_request(self._unsent):
            self._unsent = b""
            self._client.write(_CANCELLED)
            self._client.resume()

    # Disconnects

    def _on_client_eof(self) -> None:
        """Handle the client's EOF. A server runs what a client sent before closing, and responds while the
        client reads.
        """
        server, writer = self._server, self._backend.writer
        if self._is_closed or (server is None and self._unsent and not self._unsent.startswith(TERMINATE)):
            if self._step is None:  # only part of a message has arrived
                self._close()
        elif server is None or writer is None or self._exchange.is_quiet or self._client.is_lost:
            self._close()
        else:
            self._unregister()
            self._client.unread[:0] = self._unsent
            PassthroughSession(self._proxy, self._client, server, writer)

    def _on_server_lost(self) -> None:
        exchange = self._exchange
        fatal_error, exchange.fatal_error = exchange.fatal_error, b""
        self._stop_forwarding()
        self._backend.detach()
        if self._is_closed or exchange.is_finished or self._client.is_lost:
            return self._close()
        if self._backend.known is not None and not exchange.server_left:
            self._termination_error = fatal_error if field(fatal_error, b"C") == b"57P01" else b""
            self._client.resume()
            return self._advance()
        self._proxy.counts["ended"] += 1
        detail = field(fatal_error, b"M")
        if exchange.server_left:  # an error would become a part of the large message
            self._close()
        elif misses_sequence(fatal_error):
            self._close(
                fatal("08006", "this session's value of currval was lost with an earlier server", detail)
            )
        elif exchange.status != IDLE and not exchange.client_left:
            self._unregister()
            LostTransaction(self._client, exchange, self._unsent)
        elif not exchange.is_quiet:
            self._close(fatal("08007", UNKNOWN, detail))
        else:
            lost = f"which had {self._pin}" if self._pin else "whose state was not known"
            self._close(fatal("08006", f"the writer was lost, and with it this session, {lost}", detail))

    def _close(self, last_message: bytes = b"") -> None:
        if self._is_closed:
            return
        self._unregister()
        if not self._exchange.server_left:
            self._client.write(last_message)
        self._client.unfollow()
        self._client.close()
        self._backend.detach()

    def _unregister(self) -> None:
        """Unregister the session, so that nothing calls it any more."""
        self._is_closed = True
        self._stop_forwarding()
        self._proxy.forget(self)
        self._shared_state.cancellers.pop(self._key, None)
        if self._half_message is not None:
            self._half_message.cancel()
        if self._step is not None and self._step is not asyncio.current_task():
            self._step.cancel()
