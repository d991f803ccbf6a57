"""The MySQL implementation of `UndoDialect` (operations/history/undo_dialect.py)."""

from collections.abc import Callable, Collection, Iterator, Sequence
from datetime import datetime, timedelta
from functools import lru_cache
from itertools import groupby
from typing import Any, Final

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from operations.comparison.tables import Column, Row, Table, Value
from operations.history.engine import Server
from operations.history.undo_dialect import ForeignKey, KeyEnd, Related, TableRules
from operations.history.undo_schema import Dropped
from operations.mysql.quoting import quote_text, require
from operations.mysql.schema_restore import MysqlSchemaRestore
from operations.mysql.table_reader import SETTINGS, MysqlReader, checksum_of, key_hash_of
from operations.mysql.values import ZERO_TIME, literal

_ZONE_SHIFT_MAX: Final = timedelta(hours=3)
_CACHED_HOURS: Final = 4096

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


def _zone(*, has_expressions: bool) -> str:
    return "time_zone = " + ("@@global.time_zone" if has_expressions else "'+00:00'")


def _has_expressions(query: Callable[[str], list[Any]], table: Table) -> bool:
    schema, name = map(quote_text, table.name)
    where = f"WHERE table_schema = {schema} AND table_name = {name}"
    return any(each.generated for each in table.columns) or bool(
        query(
            f"SELECT 1 FROM information_schema.statistics {where} AND column_name IS NULL UNION ALL"
            f" SELECT 1 FROM information_schema.table_constraints {where} AND constraint_type = 'CHECK'"
        )
    )


def _counter(query: Callable[[str], list[Any]], table: TableName) -> tuple[str, int] | None:
    """Return the table's AUTO_INCREMENT column, and its next value."""
    query("SET information_schema_stats_expiry = 0")
    schema, name = map(quote_text, table)
    found = query(
        "SELECT column_name, coalesce(auto_increment, 1) FROM information_schema.tables JOIN"
        f" information_schema.columns USING (table_schema, table_name) WHERE table_schema = {schema}"
        f" AND table_name = {name} AND extra LIKE '%auto_increment%'"
    )
    return found[0] if found else None


class MysqlUndo:
    """The SQL for one undo."""

    exclusive_lock = " FOR UPDATE"
    shared_lock = " FOR SHARE"
    name = staticmethod(quote_name)
    literal = staticmethod(literal)
    key_hash = staticmethod(key_hash_of)
    checksum = staticmethod(checksum_of)

    def __init__(self, old: MysqlReader, live: MysqlReader) -> None:
        self.query, self.query_old = live.query, old.query
        self.live_rows = live.rows_where
        self._old, self._live = old, live
        self._has_expressions = False
        self._may_repeat = lru_cache(_CACHED_HOURS)(self._clocks_go_back)

    def schema_restore(self, dropped: Dropped, source: Server) -> MysqlSchemaRestore:
        tables = self._old.tables()
        for name in (*dropped.tables, *dropped.columns):
            self._has_expressions |= _has_expressions(self._old.query, tables[name])
        return MysqlSchemaRestore(dropped, self._old, self._live, foreign_keys(self._old.query))

    def foreign_keys(self) -> list[ForeignKey]:
        return foreign_keys(self.query)

    def rules(self, table: Table) -> TableRules:
        schema, name = map(quote_text, table.name)
        where = f"WHERE table_schema = {schema} AND table_name = {name}"
        unique = self.query(
            f"SELECT column_name FROM information_schema.statistics {where} AND non_unique = 0"
        )
        shared = self.query(
            f"SELECT column_name FROM information_schema.statistics {where} AND non_unique = 0 AND index_name IN"
            f" (SELECT index_name FROM information_schema.statistics {where} AND (seq_in_index > 1 OR sub_part))"
        )
        automatic = self.query(
            f"SELECT column_name FROM information_schema.columns {where} AND extra LIKE '%on update%'"
        )
        required = self.query(
            f"SELECT column_name FROM information_schema.columns {where} AND is_nullable = 'NO'"
            " AND column_default IS NULL AND extra NOT REGEXP 'auto_increment|GENERATED'"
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
        self._choose_zone(table)
        return TableRules(
            table.names if has_expression else {each for (each,) in unique},
            {each for (each,) in automatic},
            obstacles,
            [each.name for each in table.columns if each.generated],
            may_adjust=True,
            required={each for (each,) in required},
            unique=() if has_expression else {each for (each,) in {*unique} - {*shared}},
        )

    def _choose_zone(self, table: Table) -> None:
        """Choose the time zone of the queries that follow, which are about this table.

        Expressions need the cluster's own zone: in another one, a write corrupts their indexes. All else gets UTC,
        where no two keys have the same local time.
        """
        has_expressions = _has_expressions(self.query, table)
        self._has_expressions |= has_expressions
        self.query(f"SET {_zone(has_expressions=has_expressions)}")

    def around_writes(self, tables: Sequence[Table]) -> tuple[list[str], list[str]]:
        return [], []

    def note_restored(self, table: Table, rows: Sequence[Row]) -> None:
        """Do nothing: rows refer only to other rows."""

    def related(self, chosen: Collection[TableName], restored: Sequence[Table]) -> list[Related]:
        return []

    def inexact_values(self, table: Table) -> Iterator[str]:
        """Name an AUTO_INCREMENT counter that stays behind, as after TRUNCATE. Setting it would commit the script."""
        before, now = (_counter(query, table.name) for query in (self._old.query, self.query))
        if before and now and before[1] > now[1]:
            relation = self.relation(table)
            [(highest,)] = self._old.query(f"SELECT max({quote_name(before[0])}) FROM {relation}")
            if before[1] > (highest or 0) + 1:
                yield (
                    f"{table.name} will use ids again that it had used before. To prevent that, run: ALTER TABLE"
                    f" {relation} AUTO_INCREMENT = {before[1]}"
                )

    def relation(self, table: Table) -> str:
        return quote_name(*table.name)

    def insert(self, table: TableName, columns: Sequence[str], rows: Sequence[str]) -> str:
        return (
            f"INSERT INTO {quote_name(*table)} ({', '.join(map(quote_name, columns))}) VALUES\n"
            + ",\n".join(rows)
        )

    def equals(self, column: Column) -> str:
        return "="

    def exact_match(self, column: Column, value: Value) -> str:
        """MySQL compares a TIMESTAMP by its local time, which repeats when daylight saving time ends."""
        if not column.type.startswith("timestamp") or value is None or value.startswith(ZERO_TIME):
            return ""
        whole, point, fraction = value.partition(".")
        at, name = datetime.fromisoformat(f"{whole}+00:00"), quote_name(column.name)
        if not self._may_repeat(at.replace(minute=0, second=0)):
            return ""
        # The range lets the statement use the index.
        return (
            f"{name} BETWEEN '{at - _ZONE_SHIFT_MAX}' AND '{at + _ZONE_SHIFT_MAX}'"
            f" AND UNIX_TIMESTAMP({name}) = {at.timestamp():.0f}{point}{fraction}"
        )

    def _clocks_go_back(self, near: datetime) -> bool:
        """Return whether the cluster's time zone lowers its offset around this time."""
        before, after = (
            f"CONVERT_TZ('{each:%F %T}', '+00:00', @@global.time_zone)"
            for each in (near - _ZONE_SHIFT_MAX, near + _ZONE_SHIFT_MAX)
        )
        [(seconds,)] = self.query(f"SELECT TIMESTAMPDIFF(SECOND, {before}, {after})")
        # CONVERT_TZ leaves a time before the epoch unconverted.
        return (near - _ZONE_SHIFT_MAX).timestamp() > 0 and timedelta(seconds=seconds) < 2 * _ZONE_SHIFT_MAX

    def require(self, condition: str, message: str) -> str:
        return require(condition, message)

    def opening(self, tables: Sequence[Table]) -> list[str]:
        limits = (
            "innodb_lock_wait_timeout = 10",
            "lock_wait_timeout = 10",
            "sql_safe_updates = 0",
            "sql_big_selects = 1",
        )
        settings = (
            *SETTINGS,
            _zone(has_expressions=self._has_expressions),
            *limits,
            "foreign_key_checks = 0",
            "TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE",
        )
        return ["; ".join(f"SET {each}" for each in settings), "START TRANSACTION"]

    def closing(self, tables: Sequence[Table]) -> list[str]:
        return []
