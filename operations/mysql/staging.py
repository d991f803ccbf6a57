"""What Sixfold does in MySQL's staging clone before and after the script. The functions raise `ERROR`."""

from functools import partial
from typing import Final

import pymysql

from cluster.engines.mysql_names import quote_name
from operations.history.engine import Server
from operations.mysql.connections import connect, rows_of
from operations.mysql.table_reader import stored_database

ERROR: Final = pymysql.Error

_HISTOGRAMS: Final = """SELECT schema_name, table_name, column_name, histogram->>'$."number-of-buckets-specified"'
  FROM information_schema.column_statistics"""
_COLUMNS: Final = """SELECT table_schema, sum(crc32(concat_ws(' ', table_name, column_name, column_type)))
  FROM information_schema.columns JOIN information_schema.tables USING (table_schema, table_name)
 WHERE table_type = 'BASE TABLE' AND table_schema NOT IN ('mysql', 'sys', 'performance_schema') GROUP BY 1"""
_WRITES: Final = """SELECT convert(object_schema USING utf8mb4) COLLATE utf8mb4_bin, sum(count_write)
  FROM performance_schema.table_io_waits_summary_by_table WHERE count_write GROUP BY 1"""
_SPACE_IDS: Final = """SELECT convert(substring_index(name, '/', 1) USING utf8mb4) COLLATE utf8mb4_bin, sum(space)
  FROM information_schema.innodb_tablespaces_brief GROUP BY 1"""
"""TRUNCATE writes no rows, but gives the table a new tablespace."""


def has_database(server: Server, name: str) -> bool:
    with connect(server) as session:
        return stored_database(partial(rows_of, session), name) is not None


def roll_back_prepared(server: Server) -> int:
    """Roll back all prepared transactions, and return their number."""
    with connect(server) as session:
        found = rows_of(session, "XA RECOVER CONVERT XID")
        for format_id, length, _, data in found:
            id = bytes.fromhex(data.removeprefix("0x"))
            rows_of(session, f"XA ROLLBACK X'{id[:length].hex()}', X'{id[length:].hex()}', {format_id}")
    return len(found)


def fingerprints(server: Server) -> dict[str, str]:
    """For each database with tables, return a value that changes when a statement changes one of them."""
    with connect(server) as session:
        columns, writes, ids = (dict(rows_of(session, each)) for each in (_COLUMNS, _WRITES, _SPACE_IDS))
    return {name: f"{name} {value} {writes.get(name)} {ids.get(name)}" for name, value in columns.items()}


def renew_statistics(server: Server) -> None:
    """Rebuild the histograms, because `column_statistics` shows sampled values."""
    with connect(server) as session:
        for schema, table, column, buckets in rows_of(session, _HISTOGRAMS):
            analyze = f"ANALYZE TABLE {quote_name(schema, table)}"
            rows_of(session, f"{analyze} DROP HISTOGRAM ON {quote_name(column)}")
            rows_of(
                session, f"{analyze} UPDATE HISTOGRAM ON {quote_name(column)} WITH {int(buckets)} BUCKETS"
            )
