"""A MySQL session's backend: connects to the writer, parks the session, and decides whether it survives a
disconnect.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar

from cluster.routing.endpoint import Target
from endpoints.gateway.cluster_proxy import (
    TICK_S,
    WRITER_TIMEOUT_S,
    NoWriter,
    PinState,
    VolumeReplaced,
    is_same_writer,
)
from endpoints.gateway.connection import Connection, connect_to_engine
from endpoints.gateway.login_rules import LoginRulesCache
from endpoints.gateway.mysql import sql_patterns, state, tokens
from endpoints.gateway.mysql.diagnostics import FOUND_ROWS_MAX, ROW_COUNT_MAX, RowCounts, restore_counts
from endpoints.gateway.mysql.login import LOGIN_S, Credentials
from endpoints.gateway.mysql.packets import Command, Refused, mysql_error
from endpoints.gateway.mysql.prepared import PreparedStatements
from endpoints.gateway.mysql.server_connection import ServerConnection
from endpoints.gateway.mysql.state import SHUTTING_DOWN, CannotMove, MysqlState
from endpoints.gateway.tls import GatewayTls
from runtime.logs import get_logger
from runtime.rpc.transport import Transport
from volume.errors import VolumeError

events = get_logger("endpoints")

T = TypeVar("T")

_IDLE_TICKS: Final = round(5 / TICK_S)
_LONG_IDLE_TICKS: Final = round(60 / TICK_S)
"""In a cluster with auto-pause, a session that is idle this long is parked even if that loses its warnings or
its row count.
"""
_CAPTURE_S: Final = 30.0
_RETRY_S: Final = 0.1
_WRITER_IS_GONE_S: Final = 10.0
"""A connection counts as lost with its writer if the control plane reports a change within this time."""
_REPEATED_MAX: Final = 8


class Backend:
    """The backend of one client, which implements `GatewaySession`. `wake` wakes the session's task."""

    def __init__(
        self,
        rules: LoginRulesCache,
        tls: GatewayTls,
        transport: Transport,
        client: Connection,
        credentials: Credentials,
        wake: Callable[[], None],
    ) -> None:
        self.credentials = credentials
        self.server: ServerConnection | None = None
        self.statements = PreparedStatements()
        self.status = 0
        """The last status flags of the previous server connection."""
        self.has_warnings = False
        self.has_failed = False
        self.affected_rows = 0
        """These three describe the client's last statement."""
        self.has_lost_diagnostics = False
        """Whether the server has lost that statement's diagnostics, apart from the counts that the gateway
        restored.
        """
        self.has_seed = False
        """Whether the session has seeded RAND(). The server does not reveal that state."""
        self.idle_ticks = 0
        self.is_busy = False
        self.disconnected_by: Target | None = None
        """The writer that closed the last server connection. If it is still the writer, it killed the
        session.
        """
        self._rules = rules
        self._proxy = rules.proxy
        self._tls = tls
        self._transport = transport
        self._client = client
        self._wake = wake
        self._writer: Target | None = None
        self._volume = 0
        """The volume that the session has used."""
        self._state: MysqlState | None = None
        """The captured state; None means the state right after login."""
        self._counts: RowCounts | None = None
        """The row counts that were captured with `_state`."""
        self._replay_queries: list[bytes] | None = []
        """The queries to replay on top of `_state`; None if the current state is unknown."""
        self._capture_attempted = False
        """Whether the gateway has tried to capture the state since the last command."""
        self._is_pinned = False
        self._program = credentials.hello.program

    def on_hold(self) -> None:
        self._capture_attempted = False
        if not self.is_busy:
            self._unpin()
            self._wake()

    def on_writer(self, writer: Target) -> None:
        if self.server is not None and not is_same_writer(self.server.target, writer):
            self.server.connection.abort()

    def on_tick(self, now_s: float) -> None:
        works = self.is_busy or not self.idle_ticks or (self.server and self.server.in_transaction)
        if works and not self._is_quiet:
            self._proxy.record_activity()
        if not self.is_busy:
            self.idle_ticks += 1
            if self.should_park:
                self._wake()

    @property
    def _is_quiet(self) -> bool:
        return self._program in self._proxy.route.quiet_clients

    def note_change(self, repeatable: bytes = b"") -> None:
        """Record a command that may change the state. `repeatable` is its query, if it succeeded and may be
        replayed.
        """
        self._capture_attempted = False
        if not self._proxy.holds:
            self._unpin()
        if repeatable and self._replay_queries is not None and len(self._replay_queries) < _REPEATED_MAX:
            self._replay_queries.append(repeatable)
        else:
            self._replay_queries = None

    @property
    def is_resumable(self) -> bool:
        """Whether the session is parked and nothing known prevents it from continuing."""
        proxy = self._proxy
        return not (
            self.server or self.disconnected_by or proxy.route.stopped or proxy.has_left(self._volume)
        )

    @property
    def can_restore_diagnostics(self) -> bool:
        """Whether the gateway can restore all diagnostics that its own queries would overwrite."""
        return self.has_lost_diagnostics or not (self.has_warnings or self.affected_rows > ROW_COUNT_MAX)

    def needs_lost_diagnostics(self, text: bytes) -> bool:
        """Return whether the query reads diagnostics of the last statement that the gateway could not
        restore.
        """
        bare, found = sql_patterns.without_comments(text), self._counts.found if self._counts else 0
        has_lost_row_count = self.has_warnings or self.affected_rows > ROW_COUNT_MAX
        return bool(
            (self.has_warnings and sql_patterns.ASKS_FOR_WARNINGS.match(bare))
            or (has_lost_row_count and sql_patterns.ASKS_FOR_ROW_COUNT.match(bare))
            or (found > FOUND_ROWS_MAX and sql_patterns.ASKS_FOR_FOUND_ROWS.match(bare))
        )

    @property
    def should_park(self) -> bool:
        server = self.server
        if server is None or self._capture_attempted or (server.in_transaction and not self.has_failed):
            return False
        if self._proxy.holds or self.idle_ticks < _IDLE_TICKS:
            return self._proxy.holds
        return self.can_restore_diagnostics or (
            self._proxy.route.may_pause and self.idle_ticks >= _LONG_IDLE_TICKS
        )

    async def park(self) -> None:
        """Capture the state, and disconnect from the writer only for a client hold or to allow auto-pause.

        Raises OSError if the session must be closed.
        """
        server = self.server
        assert server is not None
        async with asyncio.timeout(_CAPTURE_S):
            if self.has_failed:  # an error does not say whether a transaction is open
                self.has_failed, self.has_lost_diagnostics = False, True
                await server.run(Command.PING)
            if server.in_transaction:
                return
            self.status = server.status
            if self._replay_queries is None and not await self._capture_state(server):
                return
        if not (self._proxy.holds or self._proxy.route.may_pause):
            self._capture_attempted = True
            return
        self.server, self.has_lost_diagnostics, self._is_pinned = None, True, False
        server.close()
        self._proxy.place(self, PinState.PARKED)

    async def _capture_state(self, server: ServerConnection) -> bool:
        self._counts = None
        can_move = await self._capture(server)
        await self._restore_counts(server)
        return can_move

    async def _restore_counts(self, server: ServerConnection) -> None:
        if self._counts is not None:
            with suppress(Refused):
                await restore_counts(server, self._counts)

    async def _capture(self, server: ServerConnection) -> bool:
        try:
            if not self.statements.can_move:
                raise CannotMove("a prepared statement that is in use, or too long")
            if self.has_seed:
                raise CannotMove("a seed for random numbers")
            details = await state.inspect(server, self._transport)
            self.has_lost_diagnostics = True
            context, self._counts = await state.context_of(server)
            self.statements.set_context(context)
            found = await state.capture(server, details, self.statements)
        except (CannotMove, Refused, VolumeError, ValueError) as error:
            if self._proxy.holds:
                # The other errors may quote the value of a variable.
                reason = str(error) if isinstance(error, CannotMove | VolumeError) else type(error).__name__
                events.info("gateway.pinned", cluster=self._proxy.cluster, reason=reason)
            self._capture_attempted = True
            self.pin()
            return False
        try:
            self._state = await state.with_next_transaction(found, server, self._transport)
            self._replay_queries = []
        except (CannotMove, Refused, VolumeError) as error:
            raise ConnectionAbortedError(f"its next transaction is unknown: {error}") from error
        return True

    def pin(self) -> None:
        self._is_pinned = True
        self._proxy.place(self, PinState.PINNED)

    def _unpin(self) -> None:
        if self._is_pinned:
            self._is_pinned = False
            self._proxy.place(self, PinState.ATTACHED)

    def on_server_lost(self) -> None:
        """Handle the loss of an idle server connection.

        Raises ConnectionError if the session must be closed.
        """
        server = self.server
        assert server is not None
        if self._replay_queries is None or server.close_reason:
            raise ConnectionResetError("the session's state is lost")
        self.status, self.disconnected_by = server.status, server.target
        self.server, self.has_lost_diagnostics = None, True
        self._proxy.place(self, PinState.PARKED)

    async def attach(self) -> tuple[ServerConnection, bytes]:
        """Connect to the writer, and return the connection and the server's OK packet. Raises Refused."""
        return await self.at_writer(self._try)

    async def at_writer(self, attempt: Callable[[Target], Awaitable[T | None]]) -> T:
        """Wait for a writer at which the attempt returns something, and return that. Raises Refused."""
        with suppress(TimeoutError):
            async with asyncio.timeout(WRITER_TIMEOUT_S):
                while True:
                    self._proxy.place(self, PinState.PARKED)
                    if (found := await attempt(await self._serving_writer())) is not None:
                        return found
                    self._proxy.place(self, PinState.PARKED)
                    await self._proxy.wait_for_change(_RETRY_S)
        raise mysql_error(
            SHUTTING_DOWN, "08S01", f"No writer has been available for {WRITER_TIMEOUT_S:.0f} s"
        )

    async def _serving_writer(self) -> Target:
        name = self._program or self.credentials.hello.user.decode(errors="replace")
        who = "" if self._is_quiet else f"{name[:63]} (from {self._client.host})"
        try:
            writer = await self._proxy.writer(who, self._volume if self._writer else 0)
        except VolumeReplaced as error:
            self._proxy.counts["ended"] += 1
            raise mysql_error(1152, "08S01", f"The session was closed: {error}") from error
        except NoWriter as error:
            raise mysql_error(3032, "HY000", f"No writer: {error}") from error
        self._volume = self._proxy.route.volume or self._volume
        return writer

    async def _try(self, writer: Target) -> tuple[ServerConnection, bytes] | None:
        # After the first login, a disconnected client has still left a command to run.
        if self._client.is_lost and self._writer is None:
            raise ConnectionResetError("the client has gone")
        self._proxy.place(self, PinState.ATTACHED)
        try:
            async with asyncio.timeout(LOGIN_S):
                if sql_patterns.is_token(self.credentials.password):
                    self.credentials = await tokens.redeem(self._transport, writer, self.credentials)
                rules = await self._rules.refresh() if self._client.has_tls else None
                tls = self._tls.for_engines(verifies=not (rules and rules.is_users_own))
                if self._proxy.known_writer != writer:
                    return None
                connection = await connect_to_engine(writer.sql, self._client.host)
                server = self.server = ServerConnection(connection, writer)
                accepted = await server.log_in(self._login(), tls, self._wake)
            await self._resume(server)
        except PermissionError as error:
            raise mysql_error(1130, "HY000", f"This host is not allowed to connect: {error}") from error
        except (OSError, Refused) as error:
            if isinstance(error, Refused) and error.number != SHUTTING_DOWN:
                raise
            self._disconnect()
            return None
        if self._writer is not None and not is_same_writer(self._writer, writer):
            self._proxy.counts["moved"] += 1
        self._writer, self.disconnected_by, self.idle_ticks, self._capture_attempted = writer, None, 0, False
        self._client.pair(server.connection)
        return server, accepted

    def _login(self) -> Credentials:
        hello = self.credentials.hello
        return replace(self.credentials, hello=hello._replace(schema=b"") if self._state else hello)

    async def _resume(self, server: ServerConnection) -> None:
        assert self._replay_queries is not None
        if self.disconnected_by and is_same_writer(self.disconnected_by, server.target):
            raise mysql_error(3169, "HY000", "Session was killed")
        try:
            if self._state is not None:
                await state.restore(server, self._state, self.statements)
                await self._restore_counts(server)
            for query in self._replay_queries:
                await server.run(Command.QUERY, query)
        except (CannotMove, Refused, ValueError) as error:
            if isinstance(error, Refused) and error.number == SHUTTING_DOWN:
                raise
            self._proxy.counts["ended"] += 1
            raise mysql_error(
                1152, "08S01", f"The session cannot continue on the new writer: {error}"
            ) from error

    def _disconnect(self) -> None:
        server, self.server = self.server, None
        if server is not None:
            server.close()

    def close(self) -> None:
        if (server := self.server) is not None and server.connection.is_lost and not self._client.is_at_eof:
            self._client.write(server.close_reason)
            self._proxy.start(self._count_if_gone(server.target))
        self._disconnect()
        self._proxy.forget(self)

    async def _count_if_gone(self, writer: Target) -> None:
        """Count the session as lost only if the writer changes, because KILL and wait_timeout also close
        connections.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_WRITER_IS_GONE_S):
                while self._proxy.known_writer == writer:
                    await self._proxy.wait_for_change(_WRITER_IS_GONE_S)
            self._proxy.counts["ended"] += 1
            self._proxy.forget(self)  # triggers a report of the counts
