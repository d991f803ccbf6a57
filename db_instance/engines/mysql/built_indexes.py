"""Tells the file system which indexes are built, so that the logs may overtake their pages (files/commit_order.py).

InnoDB builds an index without redo, and logs every later change to it. The IDs of indexes only grow, and a statement
that builds one excludes the backup lock until it has committed. So if that lock is granted after a page of an index was written,
this index and all older ones are built.
"""

from contextlib import closing
from typing import Final

from db_instance.engines.mysql.configuration.accounts import Series
from db_instance.engines.mysql.sessions import SqlError, SqlSession
from db_instance.files.file_names import WrittenIndexes
from runtime.loops import ErrorLog, Signal

_TESTED_SERIES: Final = ((8, 0), (8, 4), (9, 6))
"""Add a series once `python -m tests.crash_points` has passed with it."""

_HAS_KEYRING: Final = """EXISTS (SELECT 1 FROM information_schema.plugins WHERE plugin_type = 'KEYRING')
  OR EXISTS (SELECT 1 FROM performance_schema.keyring_component_status)"""
"""The decryption of a tablespace flushes its pages and then discards the key, which redo cannot make up for."""

_WOULD_DISTURB: Final = """EXISTS (SELECT 1 FROM performance_schema.metadata_locks WHERE object_type = 'BACKUP LOCK')
  OR EXISTS (SELECT 1 FROM performance_schema.replication_applier_status WHERE service_state = 'ON')"""
"""A wait for the lock would delay further schema changes, and STOP REPLICA fails while it is held."""

_PASS_LOCK: Final = "SET lock_wait_timeout = 1; LOCK INSTANCE FOR BACKUP; UNLOCK INSTANCE"


class BuiltIndexes:
    """Raises `WrittenIndexes.built_below` during one run of a writer's server. After any error, it stays as it is."""

    def __init__(self, session: SqlSession, indexes: WrittenIndexes, series: Series) -> None:
        self._session = session
        self._indexes = indexes
        self._is_safe = series in _TESTED_SERIES
        self._has_asked_for_keyring = False
        self._due = Signal()

    def check_soon(self) -> None:
        self._due.set()

    async def run(self) -> None:
        errors = ErrorLog("indexes.builds_unknown", SqlError, level="info")
        while self._is_safe:
            await self._due.wait()
            if self._indexes.newest >= self._indexes.built_below:
                with errors, closing(self._session):
                    await self._check()

    async def _check(self) -> None:
        newest = self._indexes.newest
        if not self._has_asked_for_keyring:  # one is loaded only at the start, and each query logs a warning
            self._is_safe = not await self._session.value(_HAS_KEYRING)
            self._has_asked_for_keyring = True
        if self._is_safe and not await self._session.value(_WOULD_DISTURB):
            await self._session.query(_PASS_LOCK)
            self._indexes.built_below = newest + 1
