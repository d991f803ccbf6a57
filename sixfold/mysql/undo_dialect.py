"""The MySQL implementation of `UndoDialect` (sixfold/history/undo_dialect.py)."""

from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Any, Final

from sixfold.comparison.tables import Column, Table, TableName
from sixfold.history.undo_dialect import ForeignKey, KeyEnd, TableRules
from sixfold.mysql.quoting import quote_name, quote_text
from sixfold.mysql.table_reader import SETTINGS, MysqlReader, checksum_of, key_hash_of
from sixfold.mysql.values import literal

_FOREIGN_KEYS: Final = """
SELECT constraint_name, table_schema, table_name, referenced_table_schema, referenced_table_name,
    column_name, referenced_column_name, ordinal_position
FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL
"""


def foreign_keys(query: Callable[[str], list[Any]]) -> list[ForeignKey]:
    keys = []
    found = sorted(query(_FOREIGN_KEYS), key=lambda row: (row[:5], row[7]))
    for (name, *names), rows in groupby(found, lambda row: row[:5]):
        child_columns, parent_columns = zip(*(row[5:7] for row in rows), strict=True)
        child, parent = TableName(*names[:2]), TableName(*names[2:])
        keys.append(
            ForeignKey(
                name,
                KeyEnd(child, quote_name(*child), child_columns),
                KeyEnd(parent, quote_name(*parent), parent_columns),
            )
        )
    return keys


class MysqlUndo:
    """The SQL for one undo."""

    insert_options = ""
    exclusive_lock = " FOR UPDATE"
    shared_lock = " FOR SHARE"
    name = staticmethod(quote_name)
    literal = staticmethod(literal)
    key_hash = staticmethod(key_hash_of)
    checksum = staticmethod(checksum_of)

    def __init__(self, live: MysqlReader) -> None:
        self.query = live.query

    def foreign_keys(self) -> list[ForeignKey]:
        return foreign_keys(self.query)

    def rules(self, table: Table) -> TableRules:
        schema, name = map(quote_text, table.name)
        where = f"WHERE table_schema = {schema} AND table_name = {name}"
        unique = self.query(
            f"SELECT column_name FROM information_schema.statistics {where} AND non_unique = 0"
        )
        automatic = self.query(
            f"SELECT column_name FROM information_schema.columns {where} AND extra LIKE '%on update%'"
        )
        triggers = self.query(
            "SELECT event_manipulation, trigger_name FROM information_schema.triggers"
            f" WHERE event_object_schema = {schema} AND event_object_table = {name}"
        )
        obstacles = {event: f"the trigger {each}, which MySQL cannot disable" for event, each in triggers}
        [(engine,)] = self.query(f"SELECT engine FROM information_schema.tables {where}")
        if engine != "InnoDB":
            obstacles = dict.fromkeys(
                ("INSERT", "UPDATE", "DELETE"), f"ENGINE={engine}, which cannot roll back"
            )
        has_expression = (None,) in unique
        return TableRules(
            table.names if has_expression else {each for (each,) in unique},
            {each for (each,) in automatic},
            obstacles,
        )

    def relation(self, table: Table) -> str:
        return quote_name(*table.name)

    def equals(self, column: Column) -> str:
        return "="

    def require(self, condition: str, message: str) -> str:
        # Only a stored program can SIGNAL. But the error for an invalid value of a variable quotes that value.
        return f"SET sql_notes = IF({condition},\n  'ON', {quote_text(message)})"

    def opening(self, tables: Sequence[Table]) -> list[str]:
        limits = ("innodb_lock_wait_timeout = 10", "lock_wait_timeout = 10", "sql_safe_updates = 0")
        settings = (
            *SETTINGS,
            *limits,
            "foreign_key_checks = 0",
            "TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        )
        return ["; ".join(f"SET {each}" for each in settings), "START TRANSACTION"]

    def closing(self, tables: Sequence[Table]) -> list[str]:
        return []
