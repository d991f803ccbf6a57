"""Rebuilds MySQL's histograms after a masking script, because `column_statistics` shows sampled values."""

from typing import Final

import pymysql

from cluster.engines.mysql_names import quote_name
from operations.errors import CommandFailed
from operations.history.engine import Server
from operations.mysql.connections import connect, rows_of

_HISTOGRAMS: Final = """SELECT schema_name, table_name, column_name, histogram->>'$."number-of-buckets-specified"'
  FROM information_schema.column_statistics"""


def renew_statistics(server: Server) -> None:
    try:
        with connect(server) as session:
            for schema, table, column, buckets in rows_of(session, _HISTOGRAMS):
                analyze = f"ANALYZE TABLE {quote_name(schema, table)}"
                rows_of(session, f"{analyze} DROP HISTOGRAM ON {quote_name(column)}")
                rows_of(
                    session, f"{analyze} UPDATE HISTOGRAM ON {quote_name(column)} WITH {int(buckets)} BUCKETS"
                )
    except pymysql.Error as error:
        raise CommandFailed(
            f"cannot renew the statistics after the script, so nothing was changed: {error}"
        ) from error
