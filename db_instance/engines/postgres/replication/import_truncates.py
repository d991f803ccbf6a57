"""Lets an import's subscription apply a TRUNCATE of a table that an unpublished table refers to.

A publication cannot list an unlogged or unowned table, and sends only the partitions of a partitioned one. The apply
worker therefore refuses the TRUNCATE because of their foreign keys, although it enforces no foreign key otherwise.
PostgreSQL skips that check for a table without pg_class.relhastriggers, so the writer clears the flag until the
transaction is applied. Dropping the keys instead would need a scan to add them again, which stale rows would fail.
"""

import re
from contextlib import suppress
from typing import Final, NamedTuple

import psycopg

from cluster.imports import RESUME_TRIGGERS, Import
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.replication.import_log import worker_errors
from db_instance.engines.postgres.sessions import Sessions, has_rows

_REFUSAL: Final = "cannot truncate a table referenced"
_TRANSACTION: Final = re.compile(r' origin "pg_(\d+)" .* finished at ([0-9A-F]+/[0-9A-F]+)')

_PENDING: Final = """
SELECT oid FROM pg_subscription JOIN pg_replication_origin_status ON external_id = 'pg_' || oid
 WHERE subname = %s AND subenabled AND oid = %s AND remote_lsn <= %s::pg_lsn
"""
_SUSPEND_TRIGGERS: Final = f"""
UPDATE pg_class SET relhastriggers = false WHERE relhastriggers AND oid IN (SELECT confrelid FROM pg_constraint)
   AND oid IN (SELECT srrelid FROM pg_subscription_rel WHERE srsubid IN ({_PENDING}))
"""


class RefusedTruncate(NamedTuple):
    """A transaction of the source whose TRUNCATE the apply worker has refused."""

    subscription: int
    commit_lsn: str


def refused_truncate(log: str) -> RefusedTruncate | None:
    """Return the last refusal in these lines of the server's log."""
    refusals = (each for each in worker_errors(log) if each["ERROR"].startswith(_REFUSAL))
    found = [it for each in refusals for it in _TRANSACTION.findall(each.get("CONTEXT", ""))]
    return RefusedTruncate(int(found[-1][0]), found[-1][1]) if found else None


class TruncateReconciler:
    """Keeps the triggers of referenced tables suspended exactly while a refused TRUNCATE is pending."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._refused: RefusedTruncate | None = None
        self._is_settled = False
        """False at first, because an earlier writer may have left the triggers suspended."""

    async def reconcile(self, job: Import, refused: RefusedTruncate | None) -> None:
        """Raises EngineError. The import's end and each clone also resume the triggers."""
        if refused and refused != self._refused:
            self._refused, self._is_settled = refused, False
        if self._is_settled:
            return
        try:
            async with await self._sessions.connect_to(job.source.database) as session:
                await session.execute("SET lock_timeout = '1s'")
                with suppress(psycopg.errors.LockNotAvailable):  # the worker is applying the next TRUNCATE
                    await self._update(session, job.id)
        except psycopg.Error as error:
            raise EngineError(str(error)) from error

    async def _update(self, session: psycopg.AsyncConnection, id: str) -> None:
        if self._refused:
            await session.execute(_SUSPEND_TRIGGERS, [id, *self._refused])
            if await has_rows(session, _PENDING, id, *self._refused):
                return
        await session.execute(RESUME_TRIGGERS)
        self._is_settled = True
