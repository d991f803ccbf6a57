"""Starts PostgreSQL on a commit with Sixfold's own start-up code, and checks it with PostgreSQL's tools."""

import asyncio
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Final

import psycopg

from db_instance.engines.engine import EngineError, EngineKilled, Upstream
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.engines.postgres.server import Postgres
from db_instance.engines.progress import EngineProgress
from db_instance.scratch import MemoryStore
from runtime.clock import RealClock
from tests.crash_points.recording import Mounted, mounted
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.ports import free_ports

SETTINGS: Final = {
    "shared_buffers": "24MB",
    "max_connections": "20",
    "max_prepared_transactions": "2",
    # The history decides which blocks are written.
    "autovacuum": "off",
    "bgwriter_lru_maxpages": "0",
    "checkpoint_timeout": "1h",
}

State = dict[str, tuple]
"""The number of indexes, and the number and hash of the rows, of each table in each database."""

_STARTS: Final = {"failover": (0, 0), "clone": (7, 0), "backtrack": (0, 20)}
"""The arguments of `take_over`."""
_UNSAFE_COPY: Final = "recovery copies the database"
_TIMEOUT_S: Final = 300

_DATABASES: Final = (
    "SELECT datname FROM pg_database WHERE datname !~ 'template|postgres' AND datconnlimit <> -2"
)
_TABLES: Final = """SELECT relname, relpersistence = 'p', (SELECT count(*) FROM pg_index WHERE indrelid = oid)
  FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r'"""
_ROWS: Final = "SELECT count(*), sum(hashtext(t::text)) FROM {} t WHERE {}"
_REPEATED: Final = "SELECT id FROM {} GROUP BY id HAVING count(*) > 1"
_SEARCHES: Final = (
    "id > 0",
    "k = 3",
    "ranged > 0",
    "tags @> '{1}'",
    "at <@ box '0,0,1,1'",
    "note > '0'",
    "flag = 1",
)
"""One for each type of index."""
_PLACEHOLDERS: Final = """SELECT relname, n
  FROM pg_class, generate_series(0, pg_relation_size(oid) / 8192 - 1) n
 WHERE oid >= 16384 AND pg_read_binary_file(pg_relation_filepath(oid), n * 8192, 4) = '\\xffffffff'"""


async def rows(session: psycopg.AsyncConnection, query: str) -> list[tuple]:
    return await (await session.execute(query, prepare=False)).fetchall()


async def state_of(host: EngineHost) -> State:
    state = {}
    for (database,) in await host.sql(_DATABASES):
        state[database] = ()
        async with await host.connect(dbname=database) as session:
            for table, is_logged, indexes in await rows(session, _TABLES):
                state[f"{database}.{table}"] = indexes, *await rows(session, _ROWS.format(table, is_logged))
    return state


async def start_writer(place: Mounted, binaries: Binaries, kind: str = "failover") -> None:
    place.host.engine = engine = Postgres(place.env, binaries, SETTINGS, RealClock())
    await engine.initialise()
    await engine.take_over(*_STARTS[kind], nothing)
    await engine.start(nothing)
    await engine.ready()


async def start_secondary(place: Mounted, binaries: Binaries, port: int) -> None:
    place.host.engine = engine = Postgres(place.env, binaries, SETTINGS, RealClock())
    await engine.start_secondary(Upstream(f"127.0.0.1:{port}"), "west")
    await engine.ready()


async def recovered_state(
    binaries: Binaries, volume: MemoryStore, folder: Path, *, as_secondary: bool, may_refuse: set[int]
) -> State | None:
    """Raises AssertionError. None if the start reports an unsafe copy, as it may for the commits of `may_refuse`."""
    number = volume.vdl
    kinds = [list(_STARTS)[number % len(_STARTS)]]
    if as_secondary and number % 2:
        kinds.insert(0, "secondary")
    try:
        for kind in kinds:
            try:
                state = await _start_and_check(binaries, volume, folder, kind)
            except EngineKilled as error:  # an instance then starts the engine again
                if "Segmentation" in str(error):
                    raise
                print(f"commit {number} needs a second start: {error}", flush=True)
                state = await _start_and_check(binaries, volume, folder, kind)
    except (EngineError, psycopg.Error, TimeoutError) as error:
        if _UNSAFE_COPY not in str(error) or number not in may_refuse:
            raise AssertionError(f"{kind}: {error!r}") from error
        print(f"commit {number} is reported as an unsafe copy", flush=True)
        return None
    return state


async def _start_and_check(binaries: Binaries, volume: MemoryStore, folder: Path, kind: str) -> State | None:
    def fail(warning: str) -> None:
        raise EngineError(warning)

    async with mounted(folder, volume, FILE_NAMES) as place, asyncio.timeout(_TIMEOUT_S):
        if kind == "secondary":
            return await start_secondary(place, binaries, free_ports(1))
        await start_writer(
            place._replace(env=replace(place.env, progress=EngineProgress(warn=fail))), binaries, kind
        )
        for (end,) in await place.host.sql("SELECT gid FROM pg_prepared_xacts"):
            await place.host.sql(f"{end} PREPARED '{end}'")
        state = await state_of(place.host)
        for (database,) in await place.host.sql(_DATABASES):
            await _check(place.host, binaries, database)
        return state


async def _check(host: EngineHost, binaries: Binaries, database: str) -> None:
    for program, *words in (("pg_amcheck", "--install-missing", "--heapallindexed"), ("pg_dump",)):
        command = [
            binaries.folder / program,
            *words,
            f"postgresql://sixfold@127.0.0.1:{host.port}/{database}",
        ]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
        assert not done.returncode, f"{program} {database}: {(done.stderr or done.stdout)[:500]}"
    async with await host.connect(dbname=database) as session:
        assert not (found := await rows(session, _PLACEHOLDERS)), f"live blocks are placeholders: {found}"
        await session.execute("SET enable_seqscan = off; SET jit = off")
        for table, _, indexes in await rows(session, _TABLES):
            await session.execute(f"INSERT INTO {table} DEFAULT VALUES")
            assert not await rows(session, _REPEATED.format(table)), f"{database}.{table} repeats an ID"
            for search in _SEARCHES if indexes else ():
                scanned = await rows(session, _ROWS.format(table, f"({search})::int = 1"))
                assert await rows(session, _ROWS.format(table, search)) == scanned, f"{table}: {search}"
