"""Makes a partition of the temporary clone an ordinary table, which is attached again after its restore.

`pg_dump` would attach it first, and then fail to create the indexes that it has got from its parent.
"""

from typing import Any, Final

import psycopg

from cluster.engines.table_name import TableName
from operations.postgres.literals import quote_text
from operations.postgres.table_reader import quote_name

_ATTACHING: Final = """
SELECT 1, format('ALTER TABLE %s ATTACH PARTITION %s %s', inhparent::regclass, {0}, pg_get_expr(relpartbound, oid))
FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE oid = {0} AND relispartition AND NOT inhdetachpending
UNION ALL
SELECT 2 + level, format('ALTER TABLE %s %s TRIGGER %I', relid, CASE own.tgenabled
    WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'ENABLE' END, own.tgname)
FROM pg_partition_tree({0}) JOIN pg_trigger own ON own.tgrelid = relid JOIN pg_trigger parent ON parent.oid = own.tgparentid
WHERE own.tgenabled <> parent.tgenabled AND NOT own.tgisinternal ORDER BY 1
"""
_DETACHING: Final = """
SELECT 1, format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint
WHERE conparentid = 0 AND confrelid <> {0} AND confrelid IN (SELECT relid FROM pg_partition_ancestors({0}))
UNION ALL
SELECT 2, format('ALTER TABLE %s DETACH PARTITION %s %s', inhparent::regclass, {0}, CASE WHEN inhdetachpending THEN 'FINALIZE' END)
FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE oid = {0} AND relispartition ORDER BY 1
"""
"""A foreign key that refers to the partition's rows would prevent the DETACH."""


def detach(clone: psycopg.Connection[Any], table: TableName) -> list[str]:
    """Detach the table if it is a partition, and return the statements that attach it again."""
    oid = f"{quote_text(quote_name(*table))}::regclass"
    attaching, detaching = (
        [it for _, it in clone.execute(each.format(oid))] for each in (_ATTACHING, _DETACHING)
    )
    for statement in detaching:
        clone.execute(statement)
    return attaching if detaching else []
