"""Preserves the diagnostics of a session's previous statement across the gateway's own queries.

Every query overwrites ROW_COUNT(), FOUND_ROWS() and the warnings, and MySQL has no command that sets them.
The gateway therefore reads the two counts first, and finishes with a query that reproduces them. No query can
reproduce warnings or a row count above 1. Functions raise Refused and ConnectionError.
"""

from typing import Final, NamedTuple

from endpoints.gateway.mysql.packets import Command
from endpoints.gateway.mysql.server_connection import ServerConnection

ROW_COUNT_MAX: Final = 1
FOUND_ROWS_MAX: Final = 1_000_000
"""The limit exists because the server must generate this many rows to restore the count."""

_DIGITS: Final = b"(%b)" % b" UNION ALL ".join([b"SELECT 0"] * 10)
_UNLIMITED: Final = b"/*+ SET_VAR(sql_big_selects = ON) MAX_EXECUTION_TIME(10000) */"


class RowCounts(NamedTuple):
    """The values of ROW_COUNT() and FOUND_ROWS()."""

    affected: int
    found: int


COUNTS: Final = (b"ROW_COUNT()", b"FOUND_ROWS()")


async def restore_counts(server: ServerConnection, counts: RowCounts) -> None:
    """Run a query that reproduces the counts. A count above its maximum is not restored."""
    found = counts.found if counts.found <= FOUND_ROWS_MAX else 0
    into = b""
    if counts.affected == 1:
        # FOUND_ROWS() is undefined after a statement that has changed a row, so 1 can stand for 0.
        into, found = b" INTO @sixfold_row_count", max(found, 1)
    # FOUND_ROWS() includes the rows that OFFSET skips.
    tables = b", ".join(b"%b AS d%d" % (_DIGITS, each) for each in range(len(str(found))))
    limit = b"1 OFFSET %d" % (found - 1) if found else b"0"
    await server.run(Command.QUERY, b"SELECT %b 1 FROM %b LIMIT %b%b" % (_UNLIMITED, tables, limit, into))
    if counts.affected == 0:
        await server.run(Command.PING)
