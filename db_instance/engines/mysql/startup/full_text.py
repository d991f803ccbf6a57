"""Completes the crash recovery of full-text indexes, before a schema change can run.

InnoDB keeps an index's newest words in memory. After a crash, it rebuilds them at the table's first search or write.
If ADD FULLTEXT comes before that, the table's other full-text indexes lose those rows permanently. Every failover,
clone and restore is such a crash.
"""

from contextlib import closing
from typing import Final

from db_instance.engines.mysql.sessions import SqlError, SqlSession
from db_instance.engines.progress import EngineProgress

_INDEXES: Final = """
SELECT concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`') AS name,
       group_concat('`', replace(column_name, '`', '``'), '`' ORDER BY seq_in_index) AS words
  FROM information_schema.statistics WHERE index_type = 'FULLTEXT' GROUP BY table_schema, table_name, index_name
"""


async def recover_full_text_indexes(session: SqlSession, progress: EngineProgress) -> None:
    """Search each table with such an index once, and close the session. A failure does not prevent the start."""
    failures = []
    with closing(session), progress.waiting_for("MySQL to recover its full-text indexes"):
        try:
            tables = {row["name"]: row["words"] for row in await session.query(_INDEXES)}
        except SqlError as error:
            tables, failures = {}, [str(error)]
        for table, columns in tables.items():
            try:
                await session.query(
                    "SELECT /*+ SET_VAR(optimizer_switch = 'use_invisible_indexes=on') SET_VAR(lock_wait_timeout = 5) */"
                    f" 1 FROM {table} WHERE MATCH ({columns}) AGAINST ('' IN BOOLEAN MODE) LIMIT 1"
                )
            except SqlError as error:
                failures.append(f"{table}: {error}")
    if failures:
        progress.warn(
            f"not all full-text indexes were recovered ({failures[0]}). Search a table once before you add"
            " another full-text index to it"
        )
