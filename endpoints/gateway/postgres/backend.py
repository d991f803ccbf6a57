"""A session's connection to the current writer, and the state that it carries from one writer to the next."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.routing.endpoint import Target
from endpoints.gateway.cluster_proxy import WRITER_TIMEOUT_S, NoWriter, PinState, VolumeReplaced
from endpoints.gateway.connection import Connection, connect_to_engine
from endpoints.gateway.postgres.defaults import Defaults, defaults_of, defaults_query, keeping_query
from endpoints.gateway.postgres.login import (
    TOO_MANY,
    ClientLogin,
    LoginResult,
    SessionRefused,
    read_message,
    record_parameter,
)
from endpoints.gateway.postgres.messages import Startup, fatal, field, first_value
from endpoints.gateway.postgres.prepared import (
    Prepared,
    describe_query,
    description_in,
    placeholder_for,
    prepare_query,
    unnamed_of,
)
from endpoints.gateway.postgres.protocol_state import SHUTDOWNS, TOO_LARGE, ProtocolState
from endpoints.gateway.postgres.queries import InternalQuery
from endpoints.gateway.postgres.shared_state import SharedState
from endpoints.gateway.postgres.sql_hints import READS_SEQUENCES
from endpoints.gateway.postgres.state import (
    SessionState,
    capture_query,
    restore_query,
    sequences_query,
    state_of,
)

_CAPTURE_LOCK_TIMEOUT: Final = b"20ms"
"""A capture must not make the session wait for a migration."""
_RETRY_S: Final = 0.05
_FULL_S: Final = 5.0
"""How long a new client waits for idle sessions to release a connection slot."""


class QueryResult(NamedTuple):
    """The result of one of the gateway's own queries: a value or an ErrorResponse."""

    value: bytes
    error: bytes
    descriptions: list[bytes]
    """For each request, the statement that it has described; empty if it has not."""


class Backend:
    """The server side of one session: connects to the writer, and captures and restores the
    session's state.
    """

    def __init__(
        self,
        client: Connection,
        startup: Startup,
        shared_state: SharedState,
        place: Callable[[PinState], None],
    ) -> None:
        self.exchange: Final = ProtocolState()
        self.connection: Connection | None = None
        self.writer: Target | None = None
        self.key = b""
        self.known: SessionState | None = SessionState()
        """The captured state; None if the session has run something since the capture, or cannot move."""
        self.sequences_pending = False
        """Whether the values of currval have yet to be restored. That takes locks, so it is deferred until
        they are needed.
        """
        self.retries_stale = False
        """Whether the client has used a stale statement. Its table may exist again, so the next capture
        prepares it again.
        """
        self._client = client
        self._startup = startup
        self._shared_state = shared_state
        self._place = place
        self._login = ClientLogin(client, startup, shared_state)
        self._parameters: dict[bytes, bytes] = {}
        self._volume = 0
        """The volume that the session has used."""
        self._last_state = SessionState()
        """The last captured state. Its sequences include those of earlier servers."""
        self._unnamed: Prepared | None = None
        self._defaults = Defaults()
        """Both are those of the last capture."""

    async def attach(self, who: str, *, is_first: bool) -> LoginResult | None:
        """Log in at the writer, and restore the captured state. Return None if the session must be passed
        through.

        Raises SessionRefused and BadMessage.
        """
        try:
            async with asyncio.timeout(WRITER_TIMEOUT_S):
                return await self._attach_with_retries(who, is_first)
        except VolumeReplaced as error:
            raise SessionRefused(fatal("57P01", str(error))) from None
        except NoWriter as error:
            # With 57P03, pg_isready would say that a paused cluster rejects connections.
            code = "08004" if self._shared_state.proxy.route.paused else "57P03"
            raise SessionRefused(fatal(code, str(error))) from None
        except PermissionError as error:
            raise SessionRefused(fatal("28000", str(error))) from None
        except TimeoutError:
            text = f"no writer accepted this session within {WRITER_TIMEOUT_S:.0f} s: see `sixfold status`"
            raise SessionRefused(fatal("57P03" if is_first else "08006", text)) from None

    async def _attach_with_retries(self, who: str, is_first: bool) -> LoginResult | None:
        proxy, clock, full_s = self._shared_state.proxy, asyncio.get_running_loop().time, 0.0
        # After the first login, the session itself cancels this step if the client no longer needs it.
        while not (is_first and self._client.is_lost):
            writer = await proxy.writer(who, 0 if is_first else self._volume)
            self._volume = proxy.route.volume or self._volume
            try:
                return await self._try(writer, is_first)
            except SessionRefused as refusal:
                full_s = full_s or clock()
                if field(refusal.response, b"C") != TOO_MANY or (is_first and clock() > full_s + _FULL_S):
                    raise
                self._shared_state.note_full()
            except PermissionError:
                raise
            except OSError:
                pass
            self.detach()
            await proxy.wait_for_change(_RETRY_S)
        raise SessionRefused(b"")

    async def _try(self, writer: Target, is_first: bool) -> LoginResult | None:
        proxy = self._shared_state.proxy
        async with self._shared_state.logins:
            rules = await self._shared_state.refresh() if is_first else self._shared_state.rules
            if rules is None or proxy.holds or proxy.known_writer != writer:
                raise ConnectionRefusedError("the writer is not responding, or a failover is in progress")
            self._place(PinState.ATTACHED)
            self.writer, self.connection = writer, await connect_to_engine(writer.sql, self._client.host)
            if proxy.known_writer != writer:
                raise ConnectionRefusedError("the writer has changed")
            await self._login.greet(self.connection, verifies=not rules.is_users_own)
            await self.connection.peek(1)
        if is_first and rules.is_users_own:
            return None
        if (login_result := await self._login.enter(self.connection, writer)) is not None:
            self.key, self._parameters = login_result.key, login_result.parameters
            for each in self._parameters.values():
                self.exchange.note_parameter(each)
            if not is_first:
                await self._restore()
            self._parameters = {}
        return login_result

    def detach(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.unfollow()
            connection.close()
        self._place(PinState.PARKED)

    async def _restore(self) -> None:
        state = self.known
        assert state is not None
        if query := restore_query(state):
            await self._query_or_close(query)
        if self._defaults.listed:
            present = defaults_of(await self._query_or_close(defaults_query(self._defaults)))
            if query := keeping_query(self._defaults, present):
                await self._query_or_close(query)
        self.exchange.has_placeholders = False
        unnamed = [self._unnamed] if self._unnamed and self.exchange.unnamed else []
        await self._prepare([*state.statements, *unnamed])
        self._client.write(b"".join(self._parameters.values()))
        self.sequences_pending = self.exchange.lacks_sequences = bool(state.sequences)

    async def _prepare(self, statements: Sequence[Prepared]) -> None:
        """Prepare the statements, and placeholders for the stale ones. Raises OSError and SessionRefused."""
        errors = {}
        if statements and (await self._query(prepare_query(statements))).error:
            errors = {each.name: (await self._query(prepare_query([each]))).error for each in statements}
        found = await self._describe(statements, lock_timeout=b"0")
        stale = [
            it
            for it in statements
            if errors.get(it.name)
            or (it.name in found and (not it.description or it.description != found[it.name]))
        ]
        if stale:
            await self._query_or_close(
                prepare_query(placeholder_for(it, errors.get(it.name, b"")) for it in stale)
            )
        self.exchange.has_placeholders |= bool(stale)
        self.retries_stale = False

    async def _describe(self, statements: Sequence[Prepared], lock_timeout: bytes) -> dict[str, bytes]:
        """Return the description of each statement that has its own columns, by name."""
        if not (asked := [each for each in statements if each.has_own_columns]):
            return {}
        answer = await self._query(describe_query(asked, lock_timeout))
        return {each.name: found for each, found in zip(asked, answer.descriptions, strict=False)}

    async def _query_or_close(self, query: InternalQuery, what: str = "state") -> bytes:
        """Run one of the gateway's own queries, and close the session if it fails."""
        answer = await self._query(query)
        if answer.error:
            text = f"the writer cannot take over this session's {what}"
            raise SessionRefused(fatal("08006", text, field(answer.error, b"M")))
        return answer.value

    async def capture_state(self) -> str:
        """Capture the idle session's state in `known`. Return why the session cannot move, or "" if it can.

        Raises OSError.
        """
        hints = self.exchange.hints
        if hints.is_uncapturable:
            return "a seed for random numbers, or a library that LOAD has loaded"
        if self.exchange.unnamed == TOO_LARGE:
            return "a very large unnamed statement"
        state = await self._state()
        self._client.write(b"".join(self._parameters.values()))
        self._parameters = {}
        if state.pin:
            return state.pin
        hints.guesses.clear()
        self._forget_discarded()
        state = replace(state, statements=await self._capture_statements(state.statements))
        self.known = self._last_state = state.after(self._last_state)
        if self.retries_stale:
            names = {each.name for each in state.statements if each.is_placeholder}
            await self._prepare([each for each in self.known.statements if each.name in names])
        return ""

    async def _capture_statements(self, listed: Sequence[Prepared]) -> tuple[Prepared, ...]:
        """Add each statement's settings and description, and capture the unnamed statement.

        The server describes a statement as it did to the client, or fails if its columns have changed since.
        """
        exchange, statements = self.exchange, []
        earlier = {(each.name, each.text): each for each in self._last_state.statements}
        for each in listed:
            name = each.name.encode()
            if settings := exchange.prepared.get(name.lower() if each.is_sql else name):
                statements.append(each._replace(settings=settings))
            else:
                statements.append(
                    earlier.get((each.name, each.text), each._replace(settings=exchange.settings))
                )
        unnamed = []
        if exchange.unnamed and b"" in exchange.prepared:
            unnamed = [unnamed_of(exchange.unnamed, exchange.prepared[b""])]
        unknown = [each for each in statements if not (each.description or each.is_placeholder)]
        found = await self._describe(unknown + unnamed, _CAPTURE_LOCK_TIMEOUT)
        if unnamed:
            self._unnamed = unnamed[0]._replace(description=found.get("", b""))
        exchange.prepared.clear()
        return tuple(it._replace(description=found.get(it.name, it.description)) for it in statements)

    async def _state(self) -> SessionState:
        hints = self.exchange.hints
        if (answer := await self._query(defaults_query(self._defaults))).error:
            return SessionState(field(answer.error, b"M").decode(errors="replace"))
        self._defaults = defaults_of(answer.value)
        captured = (each.encode() for each in self._last_state.settings if each.isascii())
        answer = await self._query(capture_query({*hints.names, *hints.guesses, *captured}))
        if answer.error:
            return SessionState(field(answer.error, b"M").decode(errors="replace"))
        return state_of(answer.value, self._startup.user)

    def _forget_discarded(self) -> None:
        if self.exchange.hints.discards_sequences:
            self._last_state = self._last_state.without_sequences()
            self.exchange.hints.discards_sequences = False
            self.exchange.lacks_sequences = self.sequences_pending = False

    def needs_sequences(self, unsent: bytes) -> bool:
        self._forget_discarded()
        return self.sequences_pending and (
            self._last_state.reads_sequences or bool(READS_SEQUENCES.search(unsent))
        )

    async def restore_sequences(self) -> None:
        """Restore the values of currval, which also works inside a transaction. Raises OSError and
        SessionRefused.
        """
        self.sequences_pending = False
        query = sequences_query(self._last_state.sequences, self._last_state.last_sequence)
        self.exchange.lacks_sequences = await self._query_or_close(query, "values of currval") != b"t"

    async def _query(self, query: InternalQuery) -> QueryResult:
        """Run one of the gateway's own queries. Of the server's messages, only notifications reach the
        client.
        """
        connection, value, error, left = self.connection, b"", b"", query.requests
        assert connection is not None
        descriptions = [b""]
        connection.write(query.messages)
        while left:
            whole = await read_message(connection)
            match whole[:1]:
                case b"Z":
                    left -= 1
                    descriptions.append(b"")
                case b"t" | b"T" | b"n":
                    descriptions[-1] += description_in(whole)
                case b"D":
                    value = first_value(whole)
                case b"A":
                    self._client.write(whole)
                case b"S":
                    record_parameter(self._parameters, whole)
                    self.exchange.note_parameter(whole)
                case b"E" if field(whole, b"V") == b"FATAL" and field(whole, b"C") not in SHUTDOWNS:
                    raise SessionRefused(whole)
                case b"E":
                    error, descriptions[-1] = error or whole, b""
        return QueryResult(value, error, descriptions)
