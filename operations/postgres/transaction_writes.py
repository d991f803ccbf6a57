"""Counts the rows that transactions have written, from the records in a temporary clone's WAL."""

from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from typing import Final

import psycopg

from operations.history.engine import Server, Transaction
from operations.history.writes import DELETED, GONE, INSERTED, UPDATED, Writes
from operations.postgres import connections
from operations.postgres.transactions import BYTES_MAX, LAST_BYTES, wal_session

_RECORDS: Final = r"""
SELECT xid::text, split_part(kind, '+', 1),
       CASE WHEN manager IN ('Heap', 'Heap2', 'Sequence') THEN substring(blocks, 'rel (\d+/\d+/\d+)') END,
       CASE manager WHEN 'Transaction' THEN coalesce(substring(description, 'subxacts:([ \d]+)'), '')
                    WHEN 'Standby' THEN substring(description, 'nextXid (\d+)') END,
       CASE WHEN manager IN ('Transaction', 'XLOG') THEN (start_lsn - '0/0')::bigint END,
       sum(CASE WHEN kind LIKE 'MULTI%%' THEN substring(description, '\d+')::int ELSE 1 END)::bigint
FROM pg_temp.wal_records('0/0'::pg_lsn + %s::numeric, '0/0'::pg_lsn + %s::numeric)
WHERE manager IN ('Heap', 'Heap2') AND kind ~ '^((MULTI_)?INSERT|(HOT_)?UPDATE|DELETE)' OR manager = 'Sequence'
   OR kind IN ('RUNNING_XACTS', 'END_OF_RECOVERY', 'CHECKPOINT_SHUTDOWN')
   OR kind IN ('COMMIT', 'COMMIT_PREPARED') AND (start_lsn - '0/0')::bigint = ANY (%s)
GROUP BY 1, 2, 3, 4, 5
"""
"""Each group has a transaction ID, a kind, a file, the IDs that a record names, its position, and its rows."""

_VERBS: Final = {
    "INSERT": INSERTED,
    "MULTI_INSERT": INSERTED,
    "UPDATE": UPDATED,
    "HOT_UPDATE": UPDATED,
    "DELETE": DELETED,
}

_RELATIONS: Final = """
SELECT file, CASE WHEN relkind = 't' OR relname LIKE 'pg\\_statistic%%' THEN 'ignored'
                  WHEN pg_class.oid < 16384 AND relname NOT LIKE 'pg\\_largeobject%%' THEN 'catalog' ELSE relkind::text END,
       nspname || '.' || relname
FROM unnest(%s::text[]) AS file
JOIN pg_class ON pg_class.oid = pg_filenode_relation(split_part(file, '/', 1)::oid, split_part(file, '/', 3)::oid)
JOIN pg_namespace ON pg_namespace.oid = relnamespace
"""


def writes_of(clone: Server, transactions: Sequence[Transaction]) -> list[Writes]:
    """The clone must have these transactions, in commit order."""
    try:
        with wal_session(clone) as (session, first, end):
            start = max(first, transactions[0].position - LAST_BYTES, end - BYTES_MAX)
            records = session.execute(_RECORDS, [start, end, [it.position for it in transactions]]).fetchall()
            databases = dict(session.execute("SELECT oid::text, datname FROM pg_database").fetchall())
    except psycopg.Error:
        return [Writes(is_complete=False) for _ in transactions]
    subtransactions = {position: ids.split() for _, _, _, ids, position, _ in records if position and ids}
    next_ids = [int(ids) for _, kind, _, ids, _, _ in records if kind == "RUNNING_XACTS"]
    started = min((at for _, _, _, ids, at, _ in records if at and ids is None), default=end)
    # All its records were read if it got its ID after one that was read, or after a start of the server.
    found = [
        Writes(
            is_complete=started < it.position or any((int(it.name) - id) % 2**32 < 2**31 for id in next_ids)
        )
        for it in transactions
    ]
    owners = {
        xid: writes
        for each, writes in zip(transactions, found, strict=True)
        for xid in (each.name, *subtransactions.get(each.position, ()))
    }
    written = [
        (owners[xid], kind, file, rows) for xid, kind, file, _, _, rows in records if file and xid in owners
    ]
    relations = _relations(clone, databases, {file for _, _, file, _ in written})
    for writes, kind, file, rows in written:
        relation_kind, name = relations.get(file, ("", GONE))
        if relation_kind == "catalog":
            writes.changes_definitions = True
        elif relation_kind == "S":
            writes.sequences.add(name)
        elif relation_kind != "ignored" and kind in _VERBS:
            writes.tables[name][_VERBS[kind]] += rows
    return found


def _relations(
    clone: Server, databases: dict[str, str], files: Collection[str]
) -> dict[str, tuple[str, str]]:
    """Return the kind and the name of each file's relation. A file is TABLESPACE/DATABASE/NUMBER."""
    found = {each: ("catalog", "") for each in files if each.split("/")[1] == "0"}
    for oid, database in databases.items():
        if own := [each for each in files if each.split("/")[1] == oid]:
            prefix = "" if database == clone.login.database else f"{database}."
            with (
                suppress(psycopg.Error),
                closing(connections.connect(connections.in_database(clone, database))) as it,
            ):
                found |= {file: (kind, prefix + name) for file, kind, name in it.execute(_RELATIONS, [own])}
    return found
