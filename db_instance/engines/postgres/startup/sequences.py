"""Advances the sequences that recovery has left behind the numbers that they have returned.

A sequence logs a value ahead of its own, and counts in `log_cnt` how many numbers it may return before its next record.
CREATE DATABASE, SET LOGGED and some forms of ALTER SEQUENCE log a copy of its row instead: with the count, but without
the value ahead. The copy then returns that many numbers without a record, so a replayed sequence must skip them.
"""

from collections.abc import Callable, Collection
from typing import Final

import psycopg

from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_records import Block
from db_instance.engines.postgres.sessions import Sessions, refuses_everybody

SEQUENCES: Final = "sequences"
"""A marker file that lists such sequences as DATABASE/FILE, because recovery may finish with a checkpoint."""
_ALL: Final = "all"

_DATABASES: Final = """
SELECT oid::text, datname FROM pg_database WHERE oid <> 4 AND datconnlimit <> -2 AND (%s OR oid::text = ANY(%s))
"""

_SESSION: Final = "SET lock_timeout = '2s'"
"""A prepared transaction may hold a lock on the sequence."""

_ADVANCES: Final = """
SELECT format('SELECT count(nextval(%%s)) FROM %%s, generate_series(1, log_cnt);', oid, oid::regclass) FROM pg_class
 WHERE relkind = 'S' AND relpersistence = 'p' AND (%s OR relfilenode::text = ANY(%s))
"""
"""Unlike `setval`, `nextval` follows the bounds of the sequence, and cannot undo a background worker's call."""

_BATCH: Final = 200
"""A transaction keeps a lock on each sequence."""


async def note_sequences(data: DataDirectory, copied: Collection[Block], *, was_standby: bool) -> None:
    """Call this before recovery. A standby may have replayed a copy long ago, so all of its sequences count."""
    noted = set((await data.read_marker(SEQUENCES)).split())
    found = {_ALL} if was_standby else {f"{each.database}/{each.relation}" for each in copied}
    if found - noted:
        await data.write_marker(SEQUENCES, " ".join(sorted(noted | found)))


async def advance_sequences(data: DataDirectory, sessions: Sessions, warn: Callable[[str], None]) -> None:
    """Call this after recovery, before clients are admitted. Raises psycopg.OperationalError."""
    if not (noted := (await data.read_marker(SEQUENCES)).split()):
        return
    files: dict[str, list[str]] = {}
    for database, _, file in (each.partition("/") for each in noted):
        files.setdefault(database, []).append(file)
    async with await sessions.connect() as session:
        databases = await (await session.execute(_DATABASES, [_ALL in files, list(files)])).fetchall()
    for oid, name in databases:
        try:
            async with await sessions.connect_to(name) as session:
                await session.execute(_SESSION)
                rows = await (
                    await session.execute(_ADVANCES, [_ALL in files, files.get(oid, [])])
                ).fetchall()
                for first in range(0, len(rows), _BATCH):
                    await session.execute("".join(each for (each,) in rows[first : first + _BATCH]))
        except psycopg.Error as error:
            if (
                isinstance(error, psycopg.OperationalError)
                and not error.sqlstate
                and refuses_everybody(error)
            ):
                raise
            warn(
                f"cannot check the sequences of the database {name}: {error}."
                " Call nextval on each as often as its column log_cnt says, or it may repeat numbers"
            )
    await data.write_marker(SEQUENCES, "")
