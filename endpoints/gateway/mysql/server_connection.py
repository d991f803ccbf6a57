"""A session's connection to the writer."""

import asyncio
import ssl
from collections.abc import Callable
from typing import Final

from cluster.routing.endpoint import Target
from endpoints.gateway.connection import Connection
from endpoints.gateway.mysql.handshake import Greeting
from endpoints.gateway.mysql.login import Credentials, LoginExchange, greeting_of, log_in
from endpoints.gateway.mysql.packets import IN_TRANSACTION, Command, Refused, packet, payloads
from endpoints.gateway.mysql.responses import Cell, ResponseParser, rows_in

_CLOSE_REASON_BYTES_MAX: Final = 1024


class ServerConnection:
    """A server connection, which tracks the response in progress and can run the gateway's own commands."""

    greeting: Greeting

    def __init__(self, connection: Connection, target: Target) -> None:
        self.connection: Final = connection
        self.target: Final = target
        self.is_open = False
        """Whether the login has succeeded."""
        self.status = 0
        """The server's latest status flags. An error packet carries none."""
        self.tables_created = 0
        """The number of the client's successful statements that begin with CREATE TABLE."""
        self.statements_named = 0
        """The number of queries that `sql_patterns.PREPARE` matched."""
        self.close_reason = b""
        """Unsolicited data from the server: its reason for closing the connection."""
        self._answer: ResponseParser | None = None
        self._sink: Callable[[bytes], object] = connection.write
        self._waiter: asyncio.Future[None] | None = None

    @property
    def in_transaction(self) -> bool:
        return bool(self.status & IN_TRANSACTION)

    async def log_in(
        self, credentials: Credentials, tls: ssl.SSLContext, on_lost: Callable[[], None]
    ) -> bytes:
        """Log in, and return the server's OK packet. Raises Refused and OSError."""

        def lose() -> None:
            self._wake_waiter()
            on_lost()

        server = LoginExchange(self.connection)
        self.greeting = await greeting_of(server)
        accepted = await log_in(server, self.greeting.nonce, credentials, tls)
        self.expect(Command.PING, len)
        self._on_data(packet(accepted))
        self.is_open = True
        self.connection.follow(self._on_data, lose)
        return accepted

    def expect(self, command: int, sink: Callable[[bytes], object]) -> ResponseParser:
        """Prepare for a response, whose bytes go to `sink`. Call this before sending the command."""
        self._answer, self._sink = ResponseParser(command), sink
        return self._answer

    async def until_answered(self, answer: ResponseParser) -> None:
        """Wait until the response is complete or the server requests a file. Raises ConnectionError."""
        while not (answer.is_whole or answer.wants_file):
            if self.connection.is_lost:
                raise ConnectionResetError("the writer has closed the connection")
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter

    async def run(self, command: Command, argument: bytes = b"") -> bytes:
        """Run one of the gateway's own commands, and return the whole response. Raises Refused and
        ConnectionError.
        """
        parts: list[bytes] = []
        answer = self.expect(command, parts.append)
        self.connection.write(packet(bytes([command]) + argument))
        await self.until_answered(answer)
        if answer.failed:
            raise Refused(payloads(b"".join(parts))[-1])
        return b"".join(parts)

    async def rows(self, query: bytes) -> list[list[Cell]]:
        return rows_in(await self.run(Command.QUERY, query))

    async def values(self, *expressions: bytes) -> list[bytes]:
        """Evaluate the expressions as bytes, unaffected by the session's character set and sql_select_limit.
        NULL is returned as empty.
        """
        columns = b", ".join(b"CAST(%b AS BINARY)" % each for each in expressions)
        (row,) = await self.rows(b"SELECT %b LIMIT 1" % columns)
        return [each.value or b"" for each in row]

    def close(self) -> None:
        self.connection.unfollow()
        if self._answer is None and self.is_open:
            self.connection.write(packet(bytes([Command.QUIT])))
            self.connection.close()
        else:
            self.connection.abort()

    def _on_data(self, data: bytes) -> None:
        if (answer := self._answer) is None:
            self.close_reason = (self.close_reason + data)[:_CLOSE_REASON_BYTES_MAX]
            return
        self._sink(data)
        answer.feed(data)
        if answer.is_whole:
            self._answer = None
            if answer.status is not None:
                self.status = answer.status
            self._wake_waiter()
        elif answer.wants_file:
            self._wake_waiter()

    def _wake_waiter(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
