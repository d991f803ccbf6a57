"""Passes a client's commands to the writer, one at a time, and the answers back."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from endpoints.gateway.mysql import handshake, texts, tokens
from endpoints.gateway.mysql.answers import MysqlAnswer
from endpoints.gateway.mysql.berth import Berth
from endpoints.gateway.mysql.inbox import START_BYTES, Inbox
from endpoints.gateway.mysql.link import Link
from endpoints.gateway.mysql.login import Credentials
from endpoints.gateway.mysql.packets import (
    CURSOR_EXISTS,
    PAYLOAD_BYTES_MAX,
    Command,
    Refused,
    number,
    ok,
    packet,
    refusal,
)
from endpoints.gateway.mysql.prepared import PreparedStatements, TextContext, for_server
from endpoints.gateway.mysql.state import context_of
from endpoints.gateway.wire import Wire
from runtime.transport import Transport

_UNANSWERED: Final = (Command.SEND_LONG_DATA, Command.CLOSE_STATEMENT)
_OF_STATEMENT: Final = (Command.EXECUTE, Command.FETCH, Command.RESET_STATEMENT, *_UNANSWERED)
_NOT_FOLLOWED: Final = (
    Command.BINLOG_DUMP,
    Command.BINLOG_DUMP_GTID,
    Command.REGISTER_REPLICA,
    Command.CLONE,
)

_LOOK_BACK_S: Final = 0.02
"""How long a hold waits for a question about the statement that has just ended."""
_LOOKS_BACK_MAX: Final = 4

_FORGOTTEN: Final = refusal(
    1105,
    "HY000",
    "The session has changed its connection, so the last statement's counts and warnings are lost",
)


class ClientSession:
    """`sessions`: all of the gate, by the id that their clients were greeted with."""

    def __init__(
        self,
        client: Wire,
        inbox: Inbox,
        berth: Berth,
        transport: Transport,
        sessions: Mapping[int, "ClientSession"],
    ) -> None:
        self._client = client
        self._inbox = inbox
        self._berth = berth
        self._transport = transport
        self._sessions = sessions
        self._context: TextContext | None = None
        self._looks_back = 0

    async def run(self) -> bytes:
        """Returns the payload of a change of the user; empty if the client is done. Raises OSError and Refused."""
        berth, inbox = self._berth, self._inbox
        inbox.open(self._on_client_lost)
        while not self._client.is_lost:
            link, start = berth.link, inbox.start()
            if link is not None and link.wire.is_lost:
                berth.on_link_lost()
            elif berth.should_park and not await self._may_look_back():
                self._looks_back = 0
                await berth.park()
            elif (start := start or inbox.start()) is None:
                await inbox.news()
            elif start[0] in (Command.QUIT, Command.CHANGE_USER):
                inbox.drop()
                return start if start[0] == Command.CHANGE_USER else b""
            elif answer := self._own_answer(start):
                if self._client.is_slow:
                    raise ConnectionAbortedError("the client does not read its answers")
                inbox.drop()
                self._client.write(packet(answer, 1))
            elif link is not None:
                berth.is_busy = True
                await self._pass(link, start)
                berth.is_busy = False
            elif start[0] == Command.CLOSE_STATEMENT and len(start) < START_BYTES:
                inbox.drop()
                berth.statements.remove(start)
            else:
                await berth.attach()
        return b""

    def _on_client_lost(self) -> None:
        self._inbox.nudge()
        if self._berth.is_busy and self._berth.link is not None:
            self._berth.link.wire.abort()

    async def _may_look_back(self) -> bool:
        """SELECT ROW_COUNT() and SHOW WARNINGS belong to the statement before them, so a hold lets them pass."""
        if self._berth.has_forgotten or self._looks_back >= _LOOKS_BACK_MAX:
            return False
        if self._inbox.start() is None and not self._berth.idle_ticks:
            await asyncio.wait([self._inbox.news()], timeout=_LOOK_BACK_S)
        self._looks_back += 1
        return (start := self._inbox.start()) is not None and texts.looks_back(self._text_of(start))

    def _text_of(self, start: bytes) -> bytes:
        if start[0] == Command.EXECUTE and (statement := self._berth.statements.named_by(start)):
            return statement.text
        return start[1:] if start[0] in (Command.QUERY, Command.PREPARE) else b""

    def _own_answer(self, start: bytes) -> bytes:
        """Empty if the server must answer."""
        berth = self._berth
        if start[0] == Command.PING and len(start) == 1 and not (berth.link or berth.left_by_force):
            return ok(berth.status)  # a pool's check wakes no cluster
        if berth.has_forgotten and start[0] != Command.PREPARE and len(start) < START_BYTES:
            text = self._text_of(start)
            if texts.ASKS_FOR_ROWS.match(text) or (berth.has_warnings and texts.looks_back(text)):
                return _FORGOTTEN.payload
        return b""

    async def _pass(self, link: Link, start: bytes) -> None:
        berth, command = self._berth, start[0]
        if command == Command.QUERY:
            await self._query(link, start)
        elif command in _OF_STATEMENT:
            await self._use_statement(link, start)
        elif command == Command.PREPARE:
            await self._prepare(link, start)
        elif command == Command.PING:
            await self._exchange(link, start)
            return
        elif command in _NOT_FOLLOWED:
            await self._pipe(link)
        else:
            await self._other(link, start)
        berth.idle_ticks = 0

    async def _exchange(self, link: Link, start: bytes, parts: list[bytes] | None = None) -> MysqlAnswer:
        """`parts` gets the answer instead of the client."""
        answer = link.expect(start[0], self._client.write if parts is None else parts.append)
        await self._inbox.pass_command(link.wire, start)
        await link.until_answered(answer)
        while answer.wants_file:
            answer.wants_file = False
            await self._inbox.pass_file(link.wire)
            await link.until_answered(answer)
        if start[0] in (Command.QUERY, Command.EXECUTE) or answer.failed:
            berth = self._berth
            berth.has_failed, berth.has_forgotten = answer.failed, False
            berth.has_warnings = answer.failed or answer.warnings > 0
        return answer

    async def _query(self, link: Link, start: bytes) -> None:
        is_whole = len(start) < START_BYTES
        if self._context and (not is_whole or texts.MAY_CHANGE_CONTEXT.search(start)):
            self._context = None
        if is_whole and (kill := texts.KILL.match(start, 1)):
            start = self._kill(int(kill[2]), only_query=bool(kill[1])) or start
        elif is_whole and (marking := texts.TOKEN_ACCOUNT.match(start[1:])):
            start = start[:1] + await tokens.marking_for_server(self._transport, link.target, marking)
        elif is_whole and (named := texts.PREPARE.match(start, 1)):
            self._berth.statements.add_named(named[1].decode(), start[1:], await self._learn_context(link))
            link.statements_named += 1
        answer = await self._exchange(link, start)
        if not answer.failed and texts.CREATE_TABLE.match(start, 1):
            link.tables_created += 1
        self._berth.note_change(start[1:] if not answer.failed and texts.REPEATABLE.match(start, 1) else b"")

    def _kill(self, id: int, *, only_query: bool) -> bytes:
        """The query for an id that the gateway has given out; else empty. The server checks the right to kill."""
        if (victim := self._sessions.get(id)) is None:
            return b""
        if (link := victim._berth.link) is not None and link.is_open:
            text = b"KILL %b %d" % (b"QUERY" if only_query else b"CONNECTION", link.greeting.connection_id)
        elif victim._berth.credentials.hello.user == self._berth.credentials.hello.user:
            text = b"DO 0"
            if not only_query:
                victim._client.close()
        else:
            return b""
        return bytes([Command.QUERY]) + text

    async def _learn_context(self, link: Link) -> TextContext | None:
        with suppress(Refused):
            self._context = self._context or await context_of(link)
        return self._context

    async def _prepare(self, link: Link, start: bytes) -> None:
        text, parts = start[1:], list[bytes]()
        self._berth.note_change()
        if not texts.looks_back(text):
            await self._learn_context(link)
        answer = await self._exchange(link, start, parts)
        whole, is_short = b"".join(parts), len(start) < START_BYTES
        if not answer.failed:
            may_change = not is_short or bool(texts.MAY_CHANGE_CONTEXT.search(text))
            whole = self._berth.statements.add(whole, text, self._context if is_short else None, may_change)
        self._client.write(whole)

    async def _use_statement(self, link: Link, start: bytes) -> None:
        command, statement = start[0], self._berth.statements.named_by(start)
        self._berth.note_change()
        sent = for_server(start, statement)
        if len(sent) > len(start) and self._inbox.size + len(sent) - len(start) >= PAYLOAD_BYTES_MAX:
            raise refusal(1153, "08S01", "After a failover, parameters of 16 MB must come with their types")
        if command in _UNANSWERED:
            await self._inbox.pass_command(link.wire, sent)
            is_in_use = True
        else:
            is_in_use = bool(((await self._exchange(link, sent)).status or 0) & CURSOR_EXISTS)
        if command == Command.CLOSE_STATEMENT:
            self._berth.statements.remove(start)
        elif statement is not None:
            statement.is_in_use = is_in_use
            if statement.may_change_context:
                self._context = None

    async def _other(self, link: Link, start: bytes) -> None:
        berth, command = self._berth, start[0]
        self._context = None
        berth.note_change()
        if command == Command.PROCESS_KILL and len(start) < START_BYTES:
            start = self._kill(number(start[1:5]), only_query=False) or start
        if (await self._exchange(link, start)).failed:
            return
        if command == Command.RESET_CONNECTION:
            berth.statements = PreparedStatements()
            link.tables_created = link.statements_named = 0
        elif command == Command.SET_OPTION:
            hello = berth.credentials.hello
            flags = hello.flags & ~handshake.MULTI_STATEMENTS | (
                0 if number(start[1:3]) else handshake.MULTI_STATEMENTS
            )
            berth.credentials = Credentials(hello._replace(flags=flags), berth.credentials.password)

    async def _pipe(self, link: Link) -> None:
        """Replication: all further bytes pass unread, until one side ends."""
        ended = asyncio.Event()
        self._berth.pin()
        link.expect(Command.BINLOG_DUMP, len)  # so the link is never idle again
        self._inbox.close()
        link.wire.follow(self._client.write, ended.set)
        self._client.follow(link.wire.write, ended.set)
        await ended.wait()
        raise ConnectionResetError("the connection has ended")
