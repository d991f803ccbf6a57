"""The instance's own connections to MySQL servers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

from cluster.settings.mysql_sessions import OF_ROOT
from db_instance.engines.engine import EngineError
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.configuration.accounts import REPLICA, ROOT
from db_instance.engines.mysql.configuration.settings import SOCKET
from runtime.sql.async_mysql import aiomysql
from runtime.sql.mysql import connect_async

Row = dict[str, Any]

TOO_MANY_CONNECTIONS: Final = 1040

IN_UTC: Final = {"time_zone": "'+00:00'"}

IS_CLIENT: Final = (
    f"user NOT IN ('{REPLICA}', 'system user', 'event_scheduler') AND (user, host) <> ('{ROOT}', 'localhost')"
)
"""A condition on performance_schema.processlist that selects clients' sessions."""


class SqlError(EngineError):
    """A statement or a connection has failed. `number` is MySQL's error number, or 0 if the server did not answer."""

    def __init__(self, number: int, message: str) -> None:
        super().__init__(message)
        self.number = number


class SqlSession:
    """A connection that is opened on demand, and serves one caller at a time."""

    def __init__(self, connect: Callable[[], Awaitable[Any]]) -> None:
        self._connect = connect
        self._connection: Any = None
        self._lock = asyncio.Lock()

    async def query(self, statement: str, *values: object) -> list[Row]:
        """Run one or more statements, and return the rows of the first result. Raises SqlError."""
        async with self._lock:
            try:
                self._connection = self._connection or await self._connect()
                async with self._connection.cursor(aiomysql.DictCursor) as cursor:
                    await cursor.execute(statement, values or None)
                    return list(await cursor.fetchall())
            except (aiomysql.Error, OSError) as error:
                self.close()
                number = error.args[0] if isinstance(error, aiomysql.Error) and error.args else 0
                raise SqlError(number if isinstance(number, int) else 0, str(error)) from error
            except asyncio.CancelledError:
                self.close()  # the answer would reach the next caller
                raise

    async def value(self, expression: str, *values: object) -> Any:
        return (await self.query(f"SELECT {expression} AS value", *values))[0]["value"]

    async def stream(
        self, setup: str, command: int, argument: bytes, silence_s: float
    ) -> AsyncIterator[bytes]:
        """Run a statement, send a command, and yield the packets of its endless response. Raises SqlError."""
        try:
            async with asyncio.timeout(silence_s):
                await self.query(setup)
                await self._connection._execute_command(command, argument)
            while True:
                async with asyncio.timeout(silence_s):
                    packet = await self._connection._read_packet()
                if packet.is_eof_packet():
                    raise SqlError(0, "the server has ended the stream")
                yield packet.get_all_data()
        except (aiomysql.Error, OSError) as error:
            raise SqlError(0, str(error) or "the server is silent") from error

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


async def query_client_text(session: SqlSession, statement: str, *values: object) -> list[Row]:
    """Return rows that may contain a client's text, which need not be UTF-8. The session must not be shared."""
    await session.query("SET character_set_results = binary")
    return [
        {
            name: each.decode(errors="replace") if isinstance(each, bytes) else each
            for name, each in row.items()
        }
        for row in await session.query(statement, *values)
    ]


def root_session(folder: LocalDirectory) -> SqlSession:
    """Return a root session with the instance's own server."""

    async def connect() -> Any:
        with folder.sockets() as sockets:
            return await connect_async(
                unix_socket=f"{sockets}/{SOCKET}", user=ROOT, settings={**OF_ROOT, **IN_UTC}
            )

    return SqlSession(connect)
