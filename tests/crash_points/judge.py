"""Starts a plain MySQL on a copy of the committed files, and checks its tables."""

import asyncio
import subprocess
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from cluster.settings.mysql_settings import FIXED
from db_instance.engines.data_directory import output_of
from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.mysql.configuration.settings import options, with_defaults
from db_instance.engines.mysql.files.data import repair_script
from db_instance.engines.mysql.sessions import SqlError, SqlSession
from runtime.sql.mysql import connect_async
from tests.crash_points.ledger import State, state_of
from tests.crash_points.recording import SETTINGS

_CHEAP: Final = {
    "innodb_buffer_pool_size": "24M",
    "innodb_flush_method": "nosync",
    "innodb_read_io_threads": "1",
    "performance_schema": "OFF",
    "skip_networking": "ON",
    "tls_version": "",
    "user": "root",
}
_TIMEOUT_S: Final = 180.0


async def recovered_state(binaries: MysqlBinaries, data: Path) -> State:
    """Raises AssertionError if the server fails, logs an error, or finds a table corrupt."""
    await output_of("sh", text=repair_script(str(data)))
    socket, log = data / "mysql.sock", data / "errors.log"
    paths = {"datadir": str(data), "socket": str(socket), "log_error": str(log)}
    words = options({**with_defaults(SETTINGS), **binaries.settings, **FIXED, **_CHEAP, **paths})
    session = SqlSession(partial(connect_async, unix_socket=str(socket), user="root"))
    with subprocess.Popen([binaries.folder / "mysqld", *words]) as server, closing(session):  # noqa: ASYNC220
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                await _until_started(server, session)
                state = await _checked_state(session)
        except (SqlError, TimeoutError) as error:
            raise AssertionError(f"{error!r}; the server has logged {_errors_in(log)}") from error
        finally:
            server.kill()
    assert not _errors_in(log), _errors_in(log)
    return state


def _errors_in(log: Path) -> list[str]:
    return [line for line in log.read_text(errors="replace").splitlines() if "[ERROR]" in line][:5]


async def _until_started(server: subprocess.Popen, session: SqlSession) -> None:
    while server.poll() is None:
        with suppress(SqlError):
            await session.query("DO 1")
            return
        await asyncio.sleep(0.05)


async def _checked_state(session: SqlSession) -> State:
    while await session.query("SELECT 1 FROM information_schema.innodb_trx WHERE trx_rows_modified"):
        await asyncio.sleep(0.15)  # recovery rolls back in the background; faster polls would read a cache
    state = await state_of(session)
    verdicts = await session.query(f"CHECK TABLE {', '.join(f'main.{name}' for name in state.tables)}")
    assert {row["Msg_text"] for row in verdicts} == {"OK"}, verdicts
    return state
