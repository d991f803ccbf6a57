"""Starts a plain MySQL on a copy of the committed files, and checks its tables."""

import asyncio
import stat
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from cluster.settings.mysql_settings import FIXED
from db_instance.engines.data_directory import output_of
from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.mysql.configuration.settings import options, with_defaults
from db_instance.engines.mysql.files.data import repair_script
from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.engines.mysql.sessions import SqlError, SqlSession
from db_instance.files import ROOT, FileSystem
from db_instance.scratch import MemoryStore
from runtime.sql.mysql import connect_async
from volume.limits import MIB

SETTINGS: Final = {
    "innodb_buffer_pool_size": "5M",
    "innodb_log_buffer_size": "1M",
    "innodb_redo_log_capacity": "16M",
    "innodb_purge_rseg_truncate_frequency": "1",
    # Few background writes, so that the history decides which pages are written.
    "innodb_adaptive_flushing_lwm": "70",
    "innodb_idle_flush_pct": "0",
    "innodb_max_dirty_pages_pct_lwm": "0",
    "innodb_stats_persistent": "OFF",
}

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


class State(NamedTuple):
    """The GTIDs of a server, and each table's definition and checksum."""

    executed: str
    tables: dict[str, tuple[str, int]]


async def state_of(session: SqlSession) -> State:
    tables = {}
    for name in [row["Tables_in_main"] for row in await session.query("SHOW TABLES IN main")]:
        (definition,) = await session.query(f"SHOW CREATE TABLE main.{name}")
        (content,) = await session.query(f"CHECKSUM TABLE main.{name}")
        tables[name] = definition["Create Table"], content["Checksum"]
    return State(await session.value("@@global.gtid_executed"), tables)


async def recovered_state(binaries: MysqlBinaries, volume: MemoryStore, data: Path) -> State:
    """Raises AssertionError if the server fails, logs an error, or finds a table corrupt."""
    _export(volume, data)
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


def _export(store: MemoryStore, folder: Path) -> None:
    """Write the committed data directory to a new local one."""
    tree = FileSystem(store, lambda: 0, lambda: store.vdl, FILE_NAMES)
    for path, ino in _files_below(tree, tree.names.lookup(ROOT, b"data"), folder):
        size = tree.attributes(ino).size
        with path.open("wb") as file:
            file.truncate(size)
            for at in range(0, size, MIB):
                if tree.runs_in(ino, at, MIB):
                    file.seek(at)
                    file.write(tree.read(ino, at, MIB))


def _files_below(tree: FileSystem, parent: int, folder: Path) -> Iterator[tuple[Path, int]]:
    folder.mkdir()
    for name, ino, mode in tree.names.entries(parent):
        if stat.S_ISDIR(mode):
            yield from _files_below(tree, ino, folder / name.decode())
        else:
            yield folder / name.decode(), ino
