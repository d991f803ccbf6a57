"""Lists and counts the transactions of temporary clones, from the commit records in their WAL.

The commit log would not do, because it cannot tell a transaction from its savepoints.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final

import psycopg

from clients.reporting import notice
from operations.history.engine import UNCOUNTED, Inseparable, Log, Server, Transaction, Transactions
from operations.postgres import connections

LAST_BYTES: Final = 16 << 20
BYTES_MAX: Final = 64 << 20
"""How much of the end of the WAL is read without a position, and with one."""

_PREPARE: Final = """
SET LOCAL TimeZone = 'UTC';
CREATE FUNCTION pg_temp.wal_records(
    pg_lsn, pg_lsn, OUT start_lsn pg_lsn, OUT end_lsn pg_lsn, OUT prev_lsn pg_lsn, OUT xid xid, OUT manager text,
    OUT kind text, OUT bytes int, OUT main_bytes int, OUT image_bytes int, OUT description text, OUT blocks text
) RETURNS SETOF record LANGUAGE C STRICT AS '$libdir/pg_walinspect', 'pg_get_wal_records_info'
"""
"""The extension itself would need a schema and a name that the user has not taken."""

_EXTENT: Final = """
SELECT min(('x' || substr(name, 9, 8))::bit(32)::bigint * 4294967296
           + ('x' || substr(name, 17, 8))::bit(32)::bigint * pg_size_bytes(current_setting('wal_segment_size'))),
       (pg_current_wal_flush_lsn() - '0/0')::bigint
FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'
"""

_RECORDS: Final = r"""
SELECT CASE kind WHEN 'COMMIT' THEN xid::text WHEN 'COMMIT_PREPARED' THEN substring(description, '^\d+') END,
       CASE manager WHEN 'Transaction' THEN
           (extract(epoch FROM substring(description, '\d{4}-\d\d-\d\d [\d:.]+')::timestamptz) * 1000000)::bigint END,
       (start_lsn - '0/0')::bigint, (end_lsn - '0/0')::bigint
FROM pg_temp.wal_records('0/0'::pg_lsn + %s::numeric, '0/0'::pg_lsn + %s::numeric)
WHERE manager = 'Transaction' AND kind IN ('COMMIT', 'COMMIT_PREPARED')
   OR manager = 'XLOG' AND kind IN ('END_OF_RECOVERY', 'CHECKPOINT_SHUTDOWN')
"""
"""The commits, and without a name the records that precede each run of a server."""


def transactions_between(old: Server, new: Server) -> Transactions:
    try:
        earlier = _read(old, 0)
        since = earlier.transactions[-1].position + 1 if earlier.transactions else earlier.start
        later = _read(new, since)
    except Inseparable as error:
        notice(f"the transactions of that span cannot be counted: {error}")
        return UNCOUNTED
    return Transactions(len(later.transactions), is_exact=later.start == since)


def read_log(clone: Server, since: int = 0) -> Log:
    log = _read(clone, since)
    if since and log.start != since:
        raise Inseparable("PostgreSQL no longer had that part of its WAL")
    return log


@contextmanager
def wal_session(clone: Server) -> Iterator[tuple[psycopg.Connection[Any], int, int]]:
    """Yield a session that has `pg_temp.wal_records`, and where the clone's WAL begins and ends."""
    with closing(connections.connect(connections.in_database(clone, "template1"))) as session:
        session.execute(f"BEGIN; {_PREPARE}")
        ((first, end),) = session.execute(_EXTENT).fetchall()
        yield session, first, end


def _read(clone: Server, since: int) -> Log:
    """Return as much of the log from `since` on as the clone has, within the limit."""
    try:
        with wal_session(clone) as (session, first, end):
            start = max(since, first, end - (BYTES_MAX if since else LAST_BYTES))
            records = [Transaction(*each) for each in session.execute(_RECORDS, [start, end])]
    except psycopg.Error as error:  # for example, pg_walinspect is not installed
        raise Inseparable(f"the WAL cannot be read: {connections.error_text(error)}") from error
    return Log(start, of_source(records, clone.time_us))


def of_source(records: Sequence[Transaction], restore_point_us: int) -> list[Transaction]:
    """Leave out the clone's own commits, which follow its first start.

    The times alone cannot tell, because the engine's clock may differ from the volume's. Nor can the starts alone,
    because both the source and the clone may have had several.
    """
    starts = [index for index, each in enumerate(records) if not each.name]
    if not starts:
        raise Inseparable("the WAL does not show where the clone has started")
    older = (at for at in range(starts[-1]) if records[at].name and records[at].time_us <= restore_point_us)
    last_older = max(older, default=-1)
    return [each for each in records[: next(at for at in starts if at > last_older)] if each.name]
