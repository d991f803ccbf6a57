"""Finds the tables that multi-primary group replication would refuse to change (error 3098)."""

from contextlib import closing
from typing import Final

from cluster.writer_group import INCOMPATIBLE_TABLES_MAX
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.sessions import root_session

# MySQL also marks a unique key without NULLs as PRI if the table has no primary key. The group accepts such a key.
_INCOMPATIBLE: Final = f"""
WITH own AS (
  SELECT table_schema AS db, table_name AS name, engine AS engine FROM information_schema.tables
   WHERE table_type = 'BASE TABLE' AND table_schema NOT IN ('mysql', 'sys', 'performance_schema'))
SELECT db, name, 'has no primary key' AS reason FROM own
 WHERE (db, name) NOT IN (SELECT table_schema, table_name FROM information_schema.columns WHERE column_key = 'PRI')
UNION
SELECT db, name, 'does not use InnoDB' FROM own WHERE engine <> 'InnoDB'
UNION
SELECT constraint_schema, table_name, 'has a cascading foreign key' FROM information_schema.referential_constraints
 WHERE update_rule NOT IN ('RESTRICT', 'NO ACTION') OR delete_rule NOT IN ('RESTRICT', 'NO ACTION')
ORDER BY 1, 2, 3 LIMIT {INCOMPATIBLE_TABLES_MAX}
"""


async def incompatible_tables(folder: LocalDirectory) -> list[str]:
    """Return a sentence for each problem, as in "main.visits has no primary key". Raises SqlError."""
    with closing(root_session(folder)) as session:
        await session.query("SET show_gipk_in_create_table_and_information_schema = ON")
        return [f"{row['db']}.{row['name']} {row['reason']}" for row in await session.query(_INCOMPATIBLE)]
