"""Forwards a client's commands to the writer, one at a time, and the responses back."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from endpoints.gateway.connection import Connection
from endpoints.gateway.mysql import handshake, sql_patterns, state, tokens
from endpoints.gateway.mysql.backend import Backend
from endpoints.gateway.mysql.diagnostics import restore_counts
from endpoints.gateway.mysql.input_buffer import START_BYTES, InputBuffer
from endpoints.gateway.mysql.packets import (
    CURSOR_EXISTS,
    HEADER_BYTES,
    PAYLOAD_BYTES_MAX,
    Command,
    Refused,
    mysql_error,
    number,
    ok,
    packet,
)
from endpoints.gateway.mysql.prepared import PreparedStatement, PreparedStatements, TextContext, for_server
from endpoints.gateway.mysql.responses import ResponseParser
from endpoints.gateway.mysql.server_connection import ServerConnection
from runtime.rpc.transport import Transport

_UNANSWERED: Final = (Command.SEND_LONG_DATA, Command.CLOSE_STATEMENT)
_OF_STATEMENT: Final = (Command.EXECUTE, Command.FETCH, Command.RESET_STATEMENT, *_UNANSWERED)
_NOT_FOLLOWED: Final = (
    Command.BINLOG_DUMP,
    Command.BINLOG_DUMP_GTID,
    Command.REGISTER_REPLICA,
    Command.CLONE,
)

_DIAGNOSTICS_WAIT_S: Final = 0.02
"""How long a client hold waits for a query that reads the previous statement's diagnostics."""
_DIAGNOSTICS_QUERIES_MAX: Final = 4

_DIAGNOSTICS_LOST: Final = mysql_error(
    1105,
    "HY000",
    "The session has changed its connection, so the last statement's counts and warnings are lost",
)


class ClientSession:
    """The command loop of one MySQL client. `sessions` holds all of the cluster's, by the ID in their
    greeting.
    """

    def __init__(
        self,
        client: Connection,
        input_buffer: InputBuffer,
        backend: Backend,
        transport: Transport,
        sessions: Mapping[int, "ClientSession"],
    ) -> None:
        self._client = client
        self._input_buffer = input_buffer
        self._backend = backend
        self._transport = transport
        self._sessions = sessions
        self._reads_diagnostics = 0
        self._is_killed = False

    async def run(self) -> bytes:
        """Serve commands. Return the payload of COM_CHANGE_USER, or empty bytes if the client is done.

        Raises OSError and Refused.
        """
        backend, input_buffer = self._backend, self._input_buffer
        input_buffer.open(self._on_client_eof)
        # A server runs what a client has sent before it closed.
        while ((start := input_buffer.start()) or not self._client.is_at_eof) and not self._is_killed:
            server = backend.server
            if server is not None and server.connection.is_lost:
                backend.on_server_lost()
            elif backend.should_park and not await self._next_reads_diagnostics():
                self._reads_diagnostics = 0
                await backend.park()
            elif (start := start or input_buffer.start()) is None:
                if not self._client.is_at_eof:
                    await input_buffer.next_event()
            elif start[0] in (Command.QUIT, Command.CHANGE_USER):
                input_buffer.drop()
                return start if start[0] == Command.CHANGE_USER else b""
            elif answer := self._local_response(start):
                if self._client.is_slow:
                    raise ConnectionAbortedError("the client does not read its answers")
                input_buffer.drop()
                self._client.write(packet(answer, 1))
            elif server is not None:
                backend.is_busy = True
                await self._forward(server, start)
                backend.is_busy = False
            elif start[0] == Command.CLOSE_STATEMENT and len(start) < START_BYTES:
                input_buffer.drop()
                backend.statements.remove(start)
            else:
                await backend.attach()
        return b""

    def _on_client_eof(self) -> None:
        """Pass the client's EOF on once the server has the last command."""
        self._input_buffer.wake()
        server = self._backend.server
        if self._backend.is_busy and server is not None and self._input_buffer.is_empty:
            (server.connection.close if self._client.is_lost else server.connection.write_eof)()

    async def _next_reads_diagnostics(self) -> bool:
        """Return whether the next command reads the previous statement's diagnostics.

        SELECT ROW_COUNT() and SHOW WARNINGS belong to the statement before them, so a client hold lets them
        pass.
        """
        if self._backend.has_lost_diagnostics or self._reads_diagnostics >= _DIAGNOSTICS_QUERIES_MAX:
            return False
        if self._input_buffer.start() is None and not self._backend.idle_ticks:
            await asyncio.wait([self._input_buffer.next_event()], timeout=_DIAGNOSTICS_WAIT_S)
        self._reads_diagnostics += 1
        start = self._input_buffer.start()
        return start is not None and sql_patterns.reads_diagnostics(self._text_of(start))

    def _text_of(self, start: bytes) -> bytes:
        if start[0] == Command.EXECUTE and (statement := self._backend.statements.named_by(start)):
            return statement.text
        return start[1:] if start[0] in (Command.QUERY, Command.PREPARE) else b""

    def _local_response(self, start: bytes) -> bytes:
        """Return the gateway's own response, or empty bytes if the server must respond."""
        backend = self._backend
        if start[0] == Command.PING and len(start) == 1 and backend.is_resumable:
            return ok(backend.status)  # a pool's health check must not resume the cluster
        if backend.has_lost_diagnostics and start[0] != Command.PREPARE and len(start) < START_BYTES:
            return _DIAGNOSTICS_LOST.payload if backend.needs_lost_diagnostics(self._text_of(start)) else b""
        return b""

    async def _forward(self, server: ServerConnection, start: bytes) -> None:
        backend, command = self._backend, start[0]
        if command == Command.QUERY:
            await self._query(server, start)
        elif command in _OF_STATEMENT:
            await self._use_statement(server, start)
        elif command == Command.PREPARE:
            await self._prepare(server, start)
        elif command == Command.PING:
            await self._exchange(server, start)
            return
        elif command in _NOT_FOLLOWED:
            await self._pipe(server)
        else:
            await self._other(server, start)
        backend.idle_ticks = 0

    async def _exchange(
        self, server: ServerConnection, start: bytes, parts: list[bytes] | None = None
    ) -> ResponseParser:
        """Forward one command and its response. If `parts` is given, it receives the response instead of the
        client.
        """
        answer = server.expect(start[0], self._client.write if parts is None else parts.append)
        await self._input_buffer.pass_command(server.connection, start)
        if self._client.is_at_eof:
            self._on_client_eof()
        await server.until_answered(answer)
        while answer.wants_file:
            answer.wants_file = False
            await self._input_buffer.pass_file(server.connection)
            await server.until_answered(answer)
        if start[0] in (Command.QUERY, Command.EXECUTE) or answer.failed:
            backend = self._backend
            backend.has_failed, backend.has_lost_diagnostics = answer.failed, False
            backend.affected_rows = answer.affected_rows
            keeps_warnings = backend.has_warnings and self._reads_warnings(start)
            backend.has_warnings = answer.failed or answer.warnings > 0 or keeps_warnings
        return answer

    def _reads_warnings(self, start: bytes) -> bool:
        bare = sql_patterns.without_comments(self._text_of(start)[:1024])
        return bool(sql_patterns.SHOWS_WARNINGS.match(bare))

    async def _query(self, server: ServerConnection, start: bytes) -> None:
        backend, is_whole = self._backend, len(start) < START_BYTES
        if backend.statements.without_context and (
            not is_whole or sql_patterns.may_change_context(start[1:])
        ):
            await self._capture_context(server, start[1:])
        if not sql_patterns.NOTABLE.match(start, 1):
            await self._exchange(server, start)
            return backend.note_change()
        text = start[1:]
        if is_whole and sql_patterns.REPEATABLE.match(text):  # a plain COMMIT needs no other pattern
            return backend.note_change(b"" if (await self._exchange(server, start)).failed else text)
        bare = sql_patterns.without_comments(text)
        backend.has_seed |= b"rand_seed" in bare.lower()
        if is_whole and (kill := sql_patterns.KILL.match(bare)):
            start = self._kill(int(kill[2]), only_query=bool(kill[1])) or start
        elif is_whole and (marking := sql_patterns.TOKEN_ACCOUNT.match(bare)):
            start = start[:1] + await tokens.rewrite_iam_account(
                self._transport, server.target, text, marking
            )
        elif is_whole and (named := sql_patterns.PREPARE.match(bare)):
            backend.statements.add_named(named[1].decode(), text)
            server.statements_named += 1
        answer = await self._exchange(server, start)
        if not answer.failed and sql_patterns.CREATE_TABLE.match(bare):
            server.tables_created += 1
        backend.note_change(
            text if is_whole and not answer.failed and sql_patterns.REPEATABLE.match(bare) else b""
        )

    def _kill(self, id: int, *, only_query: bool) -> bytes:
        """Translate a KILL of an ID that the gateway assigned; otherwise return empty bytes.

        The server checks the privilege if the target session has a server connection.
        """
        if (victim := self._sessions.get(id)) is None:
            return b""
        if (server := victim._backend.server) is not None and server.is_open:
            text = b"KILL %b %d" % (b"QUERY" if only_query else b"CONNECTION", server.greeting.connection_id)
        elif victim._backend.credentials.hello.user == self._backend.credentials.hello.user:
            text = b"DO 0"
            if not only_query:
                victim._is_killed = True
                victim._client.close()
        else:
            return b""
        return bytes([Command.QUERY]) + text

    async def _capture_context(self, server: ServerConnection, next_text: bytes) -> TextContext | None:
        """Ask for the session's context, unless that could change the result of the client's next statement."""
        context, may_look_back = None, sql_patterns.EXECUTE.match(sql_patterns.without_comments(next_text))
        if self._backend.can_restore_diagnostics or not (
            may_look_back or sql_patterns.reads_diagnostics(next_text)
        ):
            with suppress(Refused):
                context, counts = await state.context_of(server)
                await restore_counts(server, counts)
        self._backend.statements.set_context(context)
        return context

    async def _prepare(self, server: ServerConnection, start: bytes) -> None:
        text, parts = start[1:], list[bytes]()
        self._backend.note_change()
        answer = await self._exchange(server, start, parts)
        whole, is_short = b"".join(parts), len(start) < START_BYTES
        if not answer.failed:
            may_change = not is_short or sql_patterns.may_change_context(text)
            whole = self._backend.statements.add(whole, text if is_short else b"", may_change)
        self._client.write(whole)

    async def _use_statement(self, server: ServerConnection, start: bytes) -> None:
        command, statement = start[0], self._backend.statements.named_by(start)
        self._backend.note_change()
        if statement is not None and (statement.error or statement.may_change_context):
            await self._before_use(server, command, statement)
        sent = for_server(start, statement)
        if len(sent) > len(start) and self._input_buffer.size + len(sent) - len(start) >= PAYLOAD_BYTES_MAX:
            raise mysql_error(
                1153, "08S01", "After a failover, parameters of 16 MB must come with their types"
            )
        if command in _UNANSWERED:
            await self._input_buffer.pass_command(server.connection, sent)
            is_in_use = True
        elif statement is not None and statement.error:
            await self._answer_unprepared(server, sent, statement.error)
            is_in_use = False
        else:
            is_in_use = bool(((await self._exchange(server, sent)).status or 0) & CURSOR_EXISTS)
        if command == Command.CLOSE_STATEMENT:
            self._backend.statements.remove(start)
        elif statement is not None:
            statement.is_in_use = is_in_use

    async def _answer_unprepared(self, server: ServerConnection, start: bytes, error: bytes) -> None:
        """Answer a command about a statement that the server could not prepare."""
        parts, backend = list[bytes](), self._backend
        if len(start) < START_BYTES:
            self._input_buffer.drop()
        else:
            await self._exchange(server, start, parts)  # the server takes all packets, and knows no such id
        sequence = b"".join(parts)[HEADER_BYTES - 1] if parts else 1
        self._client.write(
            packet(ok(server.status) if start[0] == Command.RESET_STATEMENT else error, sequence)
        )
        backend.has_warnings, backend.has_lost_diagnostics = True, False

    async def _before_use(self, server: ServerConnection, command: int, statement: PreparedStatement) -> None:
        """Prepare a failed statement again, because its table may exist again, and capture a context that it
        may change.
        """
        has_lost_data = statement.error and statement.is_in_use  # its parameter data reached no statement
        if has_lost_data or command not in (Command.EXECUTE, Command.SEND_LONG_DATA):
            return
        if statement.error or self._backend.statements.without_context:
            context = await self._capture_context(server, statement.text)
            if statement.error and context == statement.context:
                await state.prepare(server, statement)

    async def _other(self, server: ServerConnection, start: bytes) -> None:
        backend, command = self._backend, start[0]
        if command == Command.INIT_DB and backend.statements.without_context:
            await self._capture_context(server, b"")
        backend.note_change()
        if command == Command.PROCESS_KILL and len(start) < START_BYTES:
            start = self._kill(number(start[1:5]), only_query=False) or start
        if (await self._exchange(server, start)).failed:
            return
        if command == Command.RESET_CONNECTION:
            backend.statements = PreparedStatements()
            server.tables_created = server.statements_named = 0
        elif command == Command.SET_OPTION:
            hello = backend.credentials.hello
            multi_statements = 0 if number(start[1:3]) else handshake.MULTI_STATEMENTS
            flags = hello.flags & ~handshake.MULTI_STATEMENTS | multi_statements
            backend.credentials = replace(backend.credentials, hello=hello._replace(flags=flags))

    async def _pipe(self, server: ServerConnection) -> None:
        """Forward a replication stream without parsing it, until one side disconnects."""
        ended = asyncio.Event()
        self._backend.pin()
        server.expect(Command.BINLOG_DUMP, len)  # so the connection never counts as idle again
        self._input_buffer.close()
        server.connection.follow(self._client.write, ended.set)
        self._client.follow(server.connection.write, ended.set, server.connection.write_eof)
        await ended.wait()
        raise ConnectionResetError("the connection has ended")
