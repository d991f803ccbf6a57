"""Advances the sequences that recovery has left behind the numbers that they have returned.

A sequence logs a value ahead of its own, and counts in `log_cnt` how many numbers it may return before its next record.
CREATE DATABASE, SET LOGGED and some forms of ALTER SEQUENCE log a copy of its row instead: with the count, but without
the value ahead. The copy then returns that many numbers without a record, so a replayed sequence must skip them.

A prepared transaction may have locked a sequence, and only a client can finish that transaction. So a session queues
for an exclusive lock before clients are admitted, and gets the sequence before any of them.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg

from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_records import Block
from db_instance.engines.postgres.sessions import Sessions, has_rows, refuses_everybody
from runtime.loops import ErrorLog

SEQUENCES: Final = "sequences"
"""A marker file that lists such sequences as DATABASE/FILE, because recovery may finish with a checkpoint."""
_ALL: Final = "all"

_DATABASES: Final = """
SELECT oid::text, datname FROM pg_database WHERE oid <> 4 AND datconnlimit <> -2 AND (%s OR oid::text = ANY(%s))
"""

_LOCKED: Final = """
SELECT DISTINCT relation, relation::regclass::text FROM pg_locks
  JOIN pg_database ON pg_database.oid = database JOIN pg_class ON pg_class.oid = relation
 WHERE pid IS NULL AND mode IN ('ShareRowExclusiveLock', 'AccessExclusiveLock')
   AND datname = current_database() AND relkind = 'S' AND relpersistence = 'p' ORDER BY 1
"""
"""All of them count, because the transaction may have given a sequence a new file."""

_ADVANCES: Final = """
SELECT format('SELECT count(nextval(%%s)) FROM %%s, generate_series(1, log_cnt);', oid, oid::regclass) FROM pg_class
 WHERE relkind = 'S' AND relpersistence = 'p' AND
"""
"""Unlike `setval`, `nextval` follows the bounds of the sequence, and cannot undo a background worker's call."""
_UNLOCKED: Final = "(%s OR relfilenode::text = ANY(%s)) AND oid <> ALL(%s::oid[])"

_WAITING_MAX: Final = "SELECT current_setting('max_connections')::int / 10"
"""Each session that waits for a locked sequence takes a connection from the clients."""
_IS_QUEUED: Final = "SELECT 1 FROM pg_locks WHERE pid = %s AND NOT granted"
_POLL_S: Final = 0.005

_BATCH: Final = 200
"""A transaction keeps a lock on each sequence."""

_ADVICE: Final = "Call nextval on each as often as its column log_cnt says, or it may repeat numbers"


class _Locked(NamedTuple):
    """A sequence that a prepared transaction has locked."""

    database: str
    oid: int
    name: str


async def note_sequences(data: DataDirectory, copied: Collection[Block], *, was_standby: bool) -> None:
    """Call this before recovery. A standby may have replayed a copy long ago, so all of its sequences count."""
    noted = set((await data.read_marker(SEQUENCES)).split())
    found = {_ALL} if was_standby else {f"{each.database}/{each.relation}" for each in copied}
    if found - noted:
        await data.write_marker(SEQUENCES, " ".join(sorted(noted | found)))


async def advance_sequences(
    data: DataDirectory,
    sessions: Sessions,
    warn: Callable[[str], None],
    run_in_background: Callable[[Coroutine[Any, Any, None]], None],
) -> None:
    """Call this after recovery, before clients are admitted. Raises psycopg.OperationalError."""
    if not (noted := (await data.read_marker(SEQUENCES)).split()):
        return
    files: dict[str, list[str]] = {}
    for database, _, file in (each.partition("/") for each in noted):
        files.setdefault(database, []).append(file)
    async with await sessions.connect() as session:
        databases = await (await session.execute(_DATABASES, [_ALL in files, list(files)])).fetchall()
        ((waiting_max,),) = await (await session.execute(_WAITING_MAX)).fetchall()
    locked: list[_Locked] = []
    for oid, name in databases:
        try:
            async with await sessions.connect_to(name) as session:
                await session.execute("SET lock_timeout = '2s'")
                found = [_Locked(name, *row) for row in await (await session.execute(_LOCKED)).fetchall()]
                await _advance(
                    session, _UNLOCKED, _ALL in files, files.get(oid, []), [it.oid for it in found]
                )
                for each in found:
                    locked.append(each)
                    if len(locked) <= waiting_max:
                        waiting = await sessions.connect_to(name)
                        pid = waiting.info.backend_pid
                        run_in_background(_advance_when_unlocked(waiting, each))
                        while not (waiting.closed or await has_rows(session, _IS_QUEUED, pid)):
                            await asyncio.sleep(_POLL_S)
        except psycopg.Error as error:
            if (
                isinstance(error, psycopg.OperationalError)
                and not error.sqlstate
                and refuses_everybody(error)
            ):
                raise
            warn(f"cannot check the sequences of the database {name}: {error}. {_ADVICE}")
    if left := ", ".join(f"{each.name} in {each.database}" for each in locked[waiting_max:]):
        warn(f"cannot check these sequences, which prepared transactions have locked: {left}. {_ADVICE}")
    if not locked:  # else the next start repeats this, because the server may exit before a lock is released
        await data.write_marker(SEQUENCES, "")


async def _advance(session: psycopg.AsyncConnection, condition: str, *values: object) -> None:
    rows = await (await session.execute(_ADVANCES + condition, values)).fetchall()
    for first in range(0, len(rows), _BATCH):
        await session.execute("".join(each for (each,) in rows[first : first + _BATCH]))


async def _advance_when_unlocked(session: psycopg.AsyncConnection, sequence: _Locked) -> None:
    """LOCK refuses a sequence, so ALTER SEQUENCE takes the lock. The rollback undoes that, but not `nextval`."""
    with ErrorLog("sequence.not_advanced", psycopg.Error):
        async with session, session.transaction(force_rollback=True):
            await session.execute("SET session_replication_role = replica")  # no event trigger may fire
            with suppress(psycopg.ProgrammingError):  # the transaction has dropped or renamed it
                async with session.transaction():
                    await session.execute(f"ALTER SEQUENCE {sequence.name} SET LOGGED")
            await _advance(session, "oid = %s", sequence.oid)
