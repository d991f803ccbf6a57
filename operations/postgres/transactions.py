"""Counts the transactions between two temporary clones, from the commit records in their WAL.

The commit log would not do, because it cannot tell a transaction from its savepoints.
"""

from contextlib import closing
from typing import Final

import psycopg

from operations.history.engine import UNCOUNTED, Server, Transactions
from operations.postgres import connections
from operations.reporting import notice

_OLD_BYTES: Final = 16 << 20
_NEW_BYTES: Final = 64 << 20
"""How much of the end of each side's WAL is read."""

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

_COMMITS: Final = r"""
SELECT count(*), (max(end_lsn) - '0/0')::bigint
FROM pg_temp.wal_records('0/0'::pg_lsn + %s::numeric, '0/0'::pg_lsn + %s::numeric)
WHERE CASE WHEN manager = 'Transaction' AND kind IN ('COMMIT', 'COMMIT_PREPARED') THEN
    extract(epoch FROM substring(description, '\d{4}-\d\d-\d\d [\d:.]+')::timestamptz) * 1000000 <= %s END
"""
"""Later commits than the clone's restore point are the clone's own."""


def transactions_between(old: Server, new: Server) -> Transactions:
    try:
        _, _, since = _commits(old, 0, _OLD_BYTES)
        count, start, _ = _commits(new, since, _NEW_BYTES)
    except psycopg.Error as error:  # for example, pg_walinspect is not installed
        notice(f"the transactions of that span cannot be counted: {connections.error_text(error)}")
        return UNCOUNTED
    return Transactions(count, is_exact=start == since)


def _commits(server: Server, since: int, bytes_max: int) -> tuple[int, int, int]:
    """Return the number of commits from the position `since` on, where the search began, and where the last ends."""
    with closing(connections.connect(connections.in_database(server, "template1"))) as session:
        session.execute(f"BEGIN; {_PREPARE}")
        ((first, end),) = session.execute(_EXTENT).fetchall()
        start = max(since, first, end - bytes_max)
        ((count, last),) = session.execute(_COMMITS, [start, end, server.time_us]).fetchall()
    return count, start, last or start
