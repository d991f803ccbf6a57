"""The MySQL implementation of `UndoDialect` (operations/history/undo/dialect.py)."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from operations.comparison.tables import Column, Table
from operations.history.engine import Server
from operations.history.undo.dialect import Additions, Batch, Join
from operations.history.undo.facts import Change, TableRules
from operations.history.undo.plan import Dropped
from operations.mysql.packets import PacketLimit
from operations.mysql.quoting import quote_text, refuse
from operations.mysql.row_copy import float_defaults
from operations.mysql.schema_restore import MysqlSchemaRestore
from operations.mysql.table_definitions import column_types, counter, of_table
from operations.mysql.table_reader import SETTINGS, MysqlReader, checksum_of
from operations.mysql.values import codec_of, literal

_ZONE_SHIFT_HOURS_MAX: Final = 3
_IS_ZONE_FIXED: Final = "SELECT IF(@@global.time_zone = 'SYSTEM', @@system_time_zone, @@global.time_zone) REGEXP '^([-+][0-9]+:|UTC$)'"
_SETTINGS: Final = (
    *SETTINGS,
    "innodb_lock_wait_timeout = 10",
    "lock_wait_timeout = 10",
    "sql_safe_updates = 0",
    "sql_big_selects = 1",
    "foreign_key_checks = 0",
    "default_tmp_storage_engine = InnoDB",
    "explicit_defaults_for_timestamp = 1",
    "SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE",
)


class MysqlUndo:
    """The SQL for one undo. `old` and `new` are the ends of the span."""

    exclusive_lock = " FOR UPDATE"
    shared_lock = " FOR SHARE"
    join = " STRAIGHT_JOIN "  # a scan of the table would lock all its rows
    has_transactional_ddl = numbers_are_ids = False
    own_settings: Sequence[str] = ()
    application_settings: Sequence[str] = ()
    name = staticmethod(quote_name)
    text = staticmethod(quote_text)
    literal = staticmethod(literal)
    checksum = staticmethod(checksum_of)
    refuse = staticmethod(refuse)

    def __init__(self, old: MysqlReader, new: MysqlReader, live: MysqlReader) -> None:
        self._old, self._new, self._live = old, new, live
        self._is_zone_fixed = live.query(_IS_ZONE_FIXED) == [(1,)]
        self._packets = PacketLimit(live.query)
        self.rows_bytes = self._packets.rows_bytes
        self._types: dict[tuple[TableName, Column], str] = {}

    def rules(self, table: Table) -> TableRules:
        def found(selected: str, view: str, condition: str) -> set[str]:
            query = f"SELECT {selected} FROM information_schema.{view} WHERE {of_table(table.name)} AND {condition}"
            return {each for (each,) in self._live.query(query)}

        schema, name = map(quote_text, table.name)
        triggers = self._live.query(
            "SELECT event_manipulation, trigger_name FROM information_schema.triggers"
            f" WHERE event_object_schema = {schema} AND event_object_table = {name}"
        )
        obstacles = {event: f"the trigger {each}, which MySQL cannot disable" for event, each in triggers}
        for engine in found("engine", "tables", "engine <> 'InnoDB'"):
            obstacles = dict.fromkeys(
                ("INSERT", "UPDATE", "DELETE"), f"ENGINE={engine}, which cannot roll back"
            )
        unique = found("coalesce(column_name, '')", "statistics", "non_unique = 0")
        return TableRules(
            table.names if "" in unique else unique,  # an expression may use any column
            found("column_name", "columns", "extra LIKE '%on update%'"),
            obstacles,
            found(
                "column_name",
                "columns",
                "is_nullable = 'NO' AND column_default IS NULL AND extra NOT REGEXP 'auto_increment|GENERATED'",
            ),
        )

    def column_numbers(self, before: Table, after: Table) -> tuple[Mapping[str, int], Mapping[str, int]]:
        then, afterwards = ({name: at for at, name in enumerate(each.names)} for each in (before, after))
        return then, afterwards

    def dropped_schemas(self) -> Collection[int]:
        return ()  # only its tables bring a database back

    def schema_restore(self, dropped: Dropped, source: Server, id: str) -> MysqlSchemaRestore:
        return MysqlSchemaRestore(dropped, self._old, self._new, self._live, id)

    def add_related(
        self,
        script: Additions,
        chosen: Collection[TableName],
        changes: Sequence[Change],
        batches: Callable[[TableName], Iterable[Batch]],
    ) -> list[str]:
        """Advance the AUTO_INCREMENT counters that have restarted, as after TRUNCATE. Also read the types for `create`."""
        for change in changes:
            for reader, table in (
                (self._old, change.old),
                (self._new, change.new),
                (self._live, change.live),
            ):
                if table and (types := column_types(reader.query, table.name)):
                    self._types |= {
                        (table.name, it): types[it.name] for it in table.columns if it.name in types
                    }
        changed = {each.name for each in changes}
        for name in sorted(chosen):
            before = counter(self._old.query, name)
            if (
                before > 1
                and (name in changed or before > counter(self._new.query, name))
                and before > counter(self._live.query, name) > 0
            ):
                # ALTER TABLE rounds the defaults that it omits.
                defaults = "".join(
                    f", ALTER {quote_name(column)} SET DEFAULT {default!r}"
                    for table, column, default in float_defaults(self._live.query, name.schema)
                    if table == name.name
                )
                script.restored.append(f"the AUTO_INCREMENT counter of {name}")
                script.after_commit.append(
                    f"ALTER TABLE {quote_name(*name)} AUTO_INCREMENT = {before}{defaults}"
                )
        return []

    def relation(self, table: Table) -> str:
        return quote_name(*table.name)

    def value(self, column: Column, alias: str) -> str:
        return codec_of(column, alias).assigned()

    def equals(self, column: Column, indexed: str, value: str) -> str:
        """MySQL looks a TIMESTAMP up by its local time, which repeats when daylight saving time ends."""
        if column.type.startswith(("enum(", "set(")):  # several values may have the empty text
            return f"{indexed} = ({value} | 0)"
        if self._is_zone_fixed or not column.type.startswith("timestamp"):
            return f"{indexed} = {value}"
        before, after = (f"{value} {sign} INTERVAL {_ZONE_SHIFT_HOURS_MAX} HOUR" for sign in "-+")
        repeats = f"UNIX_TIMESTAMP({after}) - UNIX_TIMESTAMP({before}) > {2 * 3600 * _ZONE_SHIFT_HOURS_MAX}"
        return (
            f"{indexed} BETWEEN IF({repeats}, {before}, {value}) AND IF({repeats}, {after}, {value})"
            f" AND UNIX_TIMESTAMP({indexed}) + 0 = UNIX_TIMESTAMP({value})"
        )

    def same(self, columns: Sequence[Column], alias: str, other: str) -> str:
        one, two = (
            [part for it in columns for part in codec_of(it, each).compared()] for each in (alias, other)
        )
        return f"({' AND '.join(f'{left} <=> {right}' for left, right in zip(one, two, strict=True))})"

    def is_null(self, expression: str) -> str:
        return f"({expression} <=> NULL)"  # IS NULL also holds for a zero date

    def temporary(self, table: Table, name: str) -> str:
        return quote_name(table.name.schema, name)

    def create(self, name: str, own: str, table: Table, columns: Sequence[Column]) -> str:
        parts = (f"{quote_name(each.name)} {self._types[table.name, each]} NULL" for each in columns)
        use = f"USE {quote_name(table.name.schema)}"  # joins in UPDATE and DELETE need a default database
        return f"{use}; CREATE TEMPORARY TABLE {name} ({', '.join([own.format(number='bigint unsigned'), *parts])})"

    def analyze(self, *names: str) -> list[str]:
        return []

    def insert(self, table: str, columns: Sequence[str], query: str) -> str:
        statement = f"INSERT INTO {table} ({', '.join(map(quote_name, columns))}) {query}"
        self._packets.check(statement.encode())
        return statement

    def update(self, alias: str, values: Mapping[str, str], join: Join) -> str:
        assignments = ", ".join(f"{alias}.{quote_name(name)} = {value}" for name, value in values.items())
        return f"UPDATE {self._tables(join)}\n  SET {assignments}\n  WHERE {join.condition}"

    def delete(self, alias: str, join: Join) -> str:
        return f"DELETE {alias} FROM {self._tables(join)}\n  WHERE {join.condition}"

    def _tables(self, join: Join) -> str:
        return self.join.join(f"{name} {alias}" for alias, name in join.sources.items())

    def opening(self, changes: Sequence[Change]) -> list[str]:
        unchanged = (
            f"SELECT {quote_text(f'the columns of {each.name} have changed since')} FROM information_schema.columns"
            f" WHERE {of_table(each.name)} HAVING count(*) <> {len(each.live.columns)}"
            for each in changes
            if each.live
        )
        return ["; ".join(f"SET {each}" for each in _SETTINGS), *map(refuse, unchanged)]

    def locking(self, changes: Sequence[Change], others: Sequence[Table]) -> list[str]:
        return ["START TRANSACTION"]

    def delimited(self, statement: str) -> str:
        """The client would split the body of a trigger at its semicolons."""
        if ";" not in statement:
            return f"{statement};\n"
        end = "$$"
        while end in statement:
            end += "$"
        return f"DELIMITER {end}\n{statement}\n{end}\nDELIMITER ;\n"
