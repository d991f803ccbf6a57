"""A short history of everything that discards PostgreSQL's buffers or files, or copies a sequence.

Each phase works without the others.
"""

import asyncio
from argparse import Namespace
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

import psycopg

from db_instance.engines.postgres import primary as primary_module
from db_instance.engines.postgres.binaries import find_binaries
from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.engines.postgres.replication.shipping import slot_of
from db_instance.engines.postgres.startup import recovery_files
from db_instance.files.file_names import Purpose
from db_instance.mount.protocol import Operation
from db_instance.scratch import MemoryStore
from tests.crash_points.postgres_driver import Driver, until
from tests.crash_points.postgres_judge import start_secondary
from tests.crash_points.recording import RecordingStore, mounted
from tests.harness.engine_host import nothing

RULES: Final = ("init-forks", "placeholders", "sequences")

_COLUMNS: Final = """id bigserial, k int DEFAULT 3, ranged int DEFAULT 1, tags int[] DEFAULT '{1}', flag int DEFAULT 1,
  at point DEFAULT point(random(), random()), note text DEFAULT md5(random()::text)"""
_BRIN: Final = "brin (ranged) WITH (pages_per_range = 1)"
_ALL_INDEXES: Final = (
    "btree (id)",
    "hash (k)",
    _BRIN,
    "gin (tags)",
    "gist (at)",
    "spgist (note)",
    "bloom (flag)",
)


def _fill(table: str, rows: int = 2) -> str:
    return f"INSERT INTO {table} (k, ranged) SELECT n % 7, n FROM generate_series(1, {rows}) n"


def _create(table: str, *indexes: str, kind: str = "", rows: int = 20) -> str:
    builds = (f"CREATE INDEX {table}_{each.split()[0]} ON {table} USING {each}" for each in indexes)
    return "; ".join((f"CREATE {kind} TABLE {table} ({_COLUMNS})", _fill(table, rows), *builds))


def _summarize(table: str) -> str:
    return f"{_fill(table, 150)}; SELECT brin_summarize_new_values('{table}_brin')"


@asynccontextmanager
async def recorded(
    options: Namespace, programs: Path, folder: Path, store: RecordingStore
) -> AsyncIterator[Driver]:
    binaries, own = find_binaries(programs), MemoryStore() if options.secondary else store
    async with AsyncExitStack() as stack:
        primary = await stack.enter_async_context(mounted(folder / "primary", own, FILE_NAMES))
        history = Driver(primary, binaries, store)
        await history.restart()
        await history.run(
            f"CREATE EXTENSION bloom; CREATE EXTENSION amcheck; {_create('kept')}",
            "CREATE TABLESPACE other LOCATION ''",
            "CHECKPOINT",
        )
        if options.secondary:
            await history.run(f"SELECT pg_create_physical_replication_slot('{slot_of('west')}', true)")
            store.commit(own._pages)
            store.size_pages = own.size_pages
            history.recorded = await stack.enter_async_context(
                mounted(folder / "secondary", store, FILE_NAMES)
            )
            await start_secondary(history.recorded, binaries, primary.host.port)
        history.recorded.served.files._holds_tables = True  # as on a real volume
        yield history
    if options.without == "sequences":
        primary_module.advance_sequences = lambda *_: nothing()
    elif options.without:
        setattr(recovery_files, f"_{options.without.replace('-', '_')}", lambda *_: ())


async def indexes(history: Driver) -> None:
    """Builds, splits and deletions in every type of index, the visibility and free space maps, and a multixact."""
    await history.run(_create("wide", *_ALL_INDEXES, rows=300))
    await history.checkpoint()
    await history.run(
        _summarize("wide"),
        "BEGIN; SELECT FROM wide FOR KEY SHARE; SAVEPOINT a; UPDATE wide SET k = 1 WHERE k = 2; COMMIT",
        "DELETE FROM wide WHERE id > 100",
        "VACUUM FREEZE wide",
    )
    await history.race(partial(history.run, _fill("wide")), partial(history.run, "REINDEX TABLE wide"))
    await history.run(_fill("wide"), "DROP TABLE wide")


async def brin(history: Driver) -> None:
    """Inserts into an index whose file is gone, or was emptied in the transaction that created it."""
    await history.run("BEGIN", _create("ranges", _BRIN))
    for statement in ("TRUNCATE ranges; COMMIT", "REINDEX TABLE ranges"):
        await history.checkpoint()
        await history.run(_summarize("ranges"))
        with history.marked():
            await history.run(statement)
            await history.flush()
    await history.run("DROP TABLE ranges")


async def drops(history: Driver) -> None:
    await history.run(_create("t"))
    for statement in (
        "VACUUM FULL t",
        "ALTER TABLE t SET TABLESPACE other",
        f"TRUNCATE t; {_fill('t')}",
        "DROP TABLE t",
    ):
        await history.race(partial(history.run, _fill("t")), partial(history.run, statement))
    with history.blocking_logins():
        await history.run("VACUUM FULL pg_database")  # its file is named in pg_filenode.map


async def vacuum(history: Driver) -> None:
    """The table loses its last block, and then gets a new one with the same number."""
    await history.run(_create("cut", rows=80), "VACUUM FREEZE cut")
    change = partial(history.run, f"{_fill('cut')}; DELETE FROM cut WHERE ctid > '(1,0)'")
    await history.race(change, partial(history.run, "VACUUM cut"), truncates=True)
    await history.run(_fill("cut", 200))
    await history.checkpoint()


async def rollbacks(history: Driver) -> None:
    if not history.is_secondary:  # the files are deleted before the record is flushed
        await history.run("BEGIN", _create("t"), "CHECKPOINT", _fill("t"))
        await history.primary.host.sql("COMMENT ON TABLE kept IS 'flushes the WAL'")
        with history.pausing(Purpose.LOG, Operation.WRITE), history.marked():
            await history.session.execute("ROLLBACK")
            await history.flush()
    for statement in ("ROLLBACK", "ROLLBACK TO a; COMMIT"):
        await history.run("BEGIN", _fill("kept"), "SAVEPOINT a", _create("t"))
        await history.race(partial(history.run, _fill("t")), partial(history.run, statement))


async def prepared(history: Driver) -> None:
    async def after_checkpoint(statement: str) -> None:
        await history.checkpoint()
        await history.run(statement)

    await history.prepare(_fill("kept"), "COMMIT", after_checkpoint)
    await history.prepare(_create("t"), "ROLLBACK", after_checkpoint)
    await history.run(_create("t"))
    await history.race(
        partial(history.run, _fill("t")), partial(history.prepare, "DROP TABLE t", "COMMIT", history.run)
    )


async def unlogged(history: Driver) -> None:
    with history.marked():
        await history.run(_create("u", *_ALL_INDEXES, kind="UNLOGGED"))
    await history.checkpoint()
    await history.run(
        "TRUNCATE u RESTART IDENTITY",
        "ALTER SEQUENCE u_id_seq RESTART 500",
        "ALTER TABLE u SET TABLESPACE other",
        "ALTER TABLE u SET LOGGED",
        "ALTER TABLE u SET UNLOGGED",
        "DROP TABLE u",
    )


async def _create_database(history: Driver, name: str) -> None:
    await history.run(f"CREATE DATABASE {name}")
    await history.run(f"{_create('t', _BRIN)}; {_create('u', 'btree (id)', kind='UNLOGGED')}", database=name)


async def drop_database(history: Driver) -> None:
    await _create_database(history, "scratch")
    change = partial(history.run, _fill("t"), database="scratch")
    await history.race(change, partial(history.run, "DROP DATABASE scratch"))


async def drop_during_backup(history: Driver) -> None:
    """The record that marks the database has a page image instead of the row."""
    await _create_database(history, "scratch")
    await history.run("SET wal_compression = pglz", "SELECT pg_backup_start('nightly', true)")
    change = partial(history.run, _fill("t"), database="scratch")
    await history.race(change, partial(history.run, "DROP DATABASE scratch"))
    await history.run("SELECT pg_backup_stop(false)", "RESET wal_compression")


async def copies(history: Driver) -> None:
    await _create_database(history, "source")
    await history.run("CREATE DATABASE copy TEMPLATE source STRATEGY WAL_LOG")
    await history.checkpoint()
    await history.run(_summarize("t"), database="copy")
    await history.run("DROP DATABASE copy", "CREATE DATABASE copy TEMPLATE source STRATEGY FILE_COPY")
    await history.run(_fill("t"), database="copy")
    await history.checkpoint()
    await history.run("DROP DATABASE copy")
    await history.run(_fill("t"), database="source")
    with history.changing_source_of_copy():
        await history.run("ALTER DATABASE source SET TABLESPACE other")
        await history.checkpoint()
    await history.run("DROP DATABASE source")


async def sequences(history: Driver) -> None:
    """Each statement that copies a sequence, followed by numbers that PostgreSQL does not log."""

    async def use(database: str) -> None:
        await history.run(_fill("t", 3), database=database)
        with history.marked():
            await history.run(_fill("t"), database=database)

    await history.run("CREATE DATABASE seed")
    await history.run(_create("t", kind="UNLOGGED", rows=2), database="seed")
    for statement in ("ALTER TABLE t SET LOGGED", "ALTER SEQUENCE t_id_seq START 5"):
        await history.run(statement, database="seed")
        await use("seed")
        await history.checkpoint()
        await history.run(_fill("t"), database="seed")
    for strategy in ("FILE_COPY", "WAL_LOG"):
        await history.run(f"CREATE DATABASE tenant TEMPLATE seed STRATEGY {strategy}")
        if strategy == "FILE_COPY":
            await history.checkpoint()
        await use("tenant")
        await history.checkpoint()  # a secondary region's WAL no longer shows the copy
        with history.marked():
            await history.run(_fill("kept"))
        await history.run("DROP DATABASE tenant")
    with history.changing_source_of_copy():
        await history.run("ALTER DATABASE seed SET TABLESPACE other")
        await history.checkpoint()
    await use("seed")
    await history.run("ALTER SEQUENCE t_id_seq START 6", database="seed")
    await use("seed")
    with history.marked():
        await history.restart()
    await history.run("DROP DATABASE seed")


async def locked_sequences(history: Driver) -> None:
    """A prepared transaction locks the first of two sequences that have returned numbers without a record."""
    await history.run(_create("t", rows=2), _create("u", rows=2))
    for statement, end in (
        ("DROP TABLE t", "ROLLBACK"),
        (f"ALTER SEQUENCE t_id_seq START 6; {_fill('t')}", "COMMIT"),
    ):
        await history.run("ALTER SEQUENCE t_id_seq START 5; ALTER SEQUENCE u_id_seq START 5")
        await history.run(f"{_fill('t')}; {_fill('u')}")
        with history.marked():
            await history.prepare(statement, end, history.run)
    await history.run("DROP TABLE t, u")


async def failed_copy(history: Driver) -> None:
    files = count()
    with history.primary.served.mount.pausing(
        lambda header: header.operation == Operation.MKNOD and next(files) == 30
    ) as halfway:
        copying = asyncio.create_task(history.run("CREATE DATABASE failed"))
        await until(halfway.done)
        await history.primary.host.sql(f"SELECT pg_cancel_backend({history.session.info.backend_pid})")
    with suppress(psycopg.errors.QueryCanceled):
        await copying
    await history.checkpoint()


async def recoveries(history: Driver) -> None:
    """The commits of recovery itself, which also begins a timeline."""
    await history.run(_create("t", _BRIN))
    await history.checkpoint()
    await history.run(_summarize("t"), f"REINDEX TABLE t; {_create('u', kind='UNLOGGED')}")
    with history.marked():  # a secondary region receives the current WAL segment again
        await history.restart()
        await history.run(_summarize("t"))
    await history.run("DROP TABLE t, u")
    await history.checkpoint()


async def minimal(history: Driver) -> None:
    """Tables that skip the WAL. No secondary region can follow that."""
    if not history.is_secondary:
        await history.run("ALTER SYSTEM SET wal_level = minimal")
        with history.marked():
            await history.restart()
        await history.run("SET wal_skip_threshold = 0", _create("t", _BRIN), _summarize("t"))
        # At this level, PostgreSQL does not recover the unlogged sequences of a copied database.
        await history.run("CREATE DATABASE skipped TEMPLATE main", "DROP DATABASE skipped")
        await history.run(
            f"TRUNCATE t; {_fill('t')}; TRUNCATE t; {_fill('t')}; {_create('u', kind='UNLOGGED')}"
        )
        await history.race(partial(history.run, _fill("t")), partial(history.run, "DROP TABLE t, u"))


PHASES: Final = {
    each.__name__.replace("_", "-"): each
    for each in (
        indexes,
        brin,
        drops,
        vacuum,
        rollbacks,
        prepared,
        unlogged,
        drop_database,
        drop_during_backup,
        copies,
        sequences,
        locked_sequences,
        failed_copy,
        recoveries,
        minimal,
    )
}
