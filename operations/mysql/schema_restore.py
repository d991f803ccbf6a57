"""The MySQL implementation of `SchemaRestore` (operations/history/undo/dialect.py).

MySQL commits each DDL statement. So empty tables and columns are created before the transaction of the undo, and
whatever would refuse or change its rows follows the commit. Each statement is written only if the live database lacks
its result, so a second run finishes the work of an interrupted one. A marker table exists until the end, and gets a row
in the transaction, so that the second run knows whether the rows are back.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.history.undo.check import ForeignKey
from operations.history.undo.dialect import Additions, Earlier
from operations.history.undo.facts import ColumnName
from operations.history.undo.plan import Dropped
from operations.mysql.quoting import quote_text, refuse
from operations.mysql.row_copy import float_defaults
from operations.mysql.table_definitions import NAME, TEXT, counter, create_table, foreign_keys, of_table
from operations.mysql.table_reader import MysqlReader, stored_database
from operations.mysql.values import CHARSET

_DEFINING: Final = (
    "SET NAMES utf8mb4, sql_mode = '{}', time_zone = @@global.time_zone, explicit_defaults_for_timestamp = 1,"
    " lock_wait_timeout = 10, foreign_key_checks = 0 /*!80400 , restrict_fk_on_non_standard_key = 0 */"
)
"""With these settings, every definition that SHOW CREATE TABLE prints creates the same table."""
_LENIENT: Final = _DEFINING.format("ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO")
_STRICT: Final = _DEFINING.format("ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO,STRICT_ALL_TABLES")
"""Without strict mode, NOT NULL would replace each NULL instead of failing."""

_PART: Final = re.compile(rf"^  ((?:{NAME}|{TEXT}|[^\n`'])+?),?$", re.M)
_OWN_COLLATION: Final = r"(?<=[)a-z]) (?:CHARACTER SET|COLLATE) \w+(?= |$)"
"""SHOW CREATE TABLE omits a collation that is the table's, which may have changed since."""
_ROUTINES: Final = (
    "SELECT routine_name, routine_type FROM information_schema.routines WHERE routine_schema = {}"
)
_TRIGGERS: Final = """
SELECT trigger_name, event_object_table FROM information_schema.triggers WHERE trigger_schema = {} ORDER BY action_order
"""


def _without(pattern: str, text: str, replacement: str = "") -> str:
    """Replace the matches that are not within quotes."""
    return re.sub(f"({NAME}|{TEXT})|{pattern}", lambda found: found[1] or replacement, text)


def _has(pattern: str, text: str) -> bool:
    return _without(pattern, text) != text


def _nullable(definition: str) -> str:
    return _without(r" NOT NULL\b", _without(" AUTO_INCREMENT", definition), " NULL")


def _show_create(reader: MysqlReader, table: TableName) -> str:
    reader.query(
        "SET time_zone = @@global.time_zone, information_schema_stats_expiry = 0, sql_quote_show_create = 1"
    )
    return create_table(reader.query, table)


def _parts(reader: MysqlReader, table: TableName) -> dict[str, str]:
    """Return the definitions of the columns, indexes and constraints, by "`name`", "KEY `name`" or "CONSTRAINT `name`"."""
    parts = {}
    for each in _PART.findall(_show_create(reader, table)):
        if named := re.match(
            rf"(?:UNIQUE |FULLTEXT |SPATIAL )?((?:KEY |CONSTRAINT )?{NAME}|PRIMARY KEY)", each
        ):
            parts[named[1]] = each
    return parts


def _uses(name: str, definition: str, columns: Collection[str]) -> bool:
    """Return whether an index or a constraint is on one of these columns of its own table."""
    own = _without(" REFERENCES .*", definition.partition(name)[2])
    return any(each in map(quote_name, columns) for each in re.findall(f"{NAME}|{TEXT}", own))


class MysqlSchemaRestore:
    """The definitions for one undo."""

    def __init__(
        self, dropped: Dropped, old: MysqlReader, new: MysqlReader, live: MysqlReader, id: str
    ) -> None:
        self._dropped, self._old, self._new, self._live = dropped, old, new, live
        self._present = live.tables()
        self._marker = TableName(min((*dropped.tables, *dropped.columns)).schema, f"sixfold_undo_{id}")
        self.earlier = Earlier.NONE
        if self._marker in self._present:
            has_rows = live.count(self._present[self._marker]) > 0
            self.earlier = Earlier.ROWS_COMMITTED if has_rows else Earlier.BEGUN
        self._parts = {name: _parts(old, name) for name in dropped.columns}
        self._columns = {
            (name, each.name): self._parts[name][quote_name(each.name)]
            for name, columns in dropped.columns.items()
            for each in columns
            if not each.generated
        }
        self.with_default = {name for name, it in self._columns.items() if _has(" DEFAULT (?!NULL)", it)}
        self.numbered = {name for name, it in self._columns.items() if _has(" AUTO_INCREMENT", it)}
        self._keys = [each for each in foreign_keys(old.query) if self._returns(each)]

    def _returns(self, key: ForeignKey) -> bool:
        """Return whether the key went with what was dropped. Raises CommandFailed if it must, but cannot return."""
        ends = (key.child, key.parent)
        is_own, is_referring = (
            end.table in self._dropped.tables
            or any(each.name in end.columns for each in self._dropped.columns.get(end.table, ()))
            for end in ends
        )
        lacking = [end.table for end in ends if not self._will_have(end.table).issuperset(end.columns)]
        if is_own and lacking:
            raise CommandFailed(
                f"the foreign key {key.name} of {key.child.table} needs {lacking[0]} or a column of it, which no longer"
                " exists. Undo the span that dropped it first; if that is this span, add its table with --table"
            )
        return (is_own or is_referring) and not lacking

    def _will_have(self, name: TableName) -> set[str]:
        table = self._present.get(name) or self._dropped.tables.get(name)
        return {*(table.names if table else ()), *(each.name for each in self._dropped.columns.get(name, ()))}

    def script(self, incomplete: Collection[ColumnName]) -> Additions:
        script = Additions()
        for schema in sorted({each.schema for each in self._dropped.tables}):
            if not stored_database(self._live.query, schema):
                script.before_staging.append(
                    self._old.query(f"SHOW CREATE DATABASE {quote_name(schema)}")[0][1]
                )
                script.restored.append(f"the database {schema}")
            if not stored_database(self._new.query, schema):
                script.after_commit += self._routines(script, schema)
        databases = len(script.before_staging)
        for name in self._dropped.tables:
            if name not in self._present:
                self._add_table(script, name)
        for name in self._dropped.columns:
            self._add_columns(script, name, incomplete)
        for key in self._keys:
            self._add_key(script, key)
        for name in self._dropped.tables:
            script.after_commit += self._triggers(script, name)
        marker = quote_name(*self._marker)
        if script.restored and self.earlier is Earlier.NONE:
            script.before_staging.insert(databases, f"CREATE TABLE {marker} (done int PRIMARY KEY)")
            script.cleanup.append(f"DROP TABLE {marker}")
        if script.restored or self.earlier is not Earlier.NONE:
            script.after_rows.append(f"REPLACE INTO {marker} VALUES (1)")
            script.after_commit.append(f"DROP TABLE {marker}")
        if script.before_staging:
            script.before_staging.insert(0, _LENIENT)
            script.cleanup.insert(0, _LENIENT)
        if script.after_commit:
            script.after_commit.insert(0, _STRICT)
        return script

    def _add_table(self, script: Additions, name: TableName) -> None:
        table = quote_name(*name)
        definition = _show_create(self._old, name).replace(quote_name(name.name), table, 1)
        script.before_staging.append(definition)
        script.cleanup.append(_unless_used(table, "TRUE", f"DROP TABLE {table}"))
        script.restored.append(f"the table {name}")

    def _add_columns(self, script: Additions, name: TableName, incomplete: Collection[ColumnName]) -> None:
        table, then, now = quote_name(*name), self._parts[name], _parts(self._live, name)
        order = list(map(quote_name, self._present[name].names))
        collation = f"SELECT table_collation FROM information_schema.tables WHERE {of_table(name)}"
        collations = [each.query(collation)[0][0] for each in (self._old, self._live)]
        rounded = {each[:2] for each in float_defaults(self._old.query, name.schema)}
        added, defaults, last, repeated = [], [], [], []
        for column in sorted(self._dropped.columns[name], key=lambda it: it.generated):
            quoted = quote_name(column.name)
            current, final = now.get(quoted), then[quoted]
            if CHARSET in column.type and len(set(collations)) > 1 and not _has(_OWN_COLLATION, final):
                final = re.sub(
                    rf"^{NAME} \w+(\((?:{TEXT}|[0-9,x])*\))?", rf"\g<0> COLLATE {collations[0]}", final
                )
            if current is None:
                place = _insert(order, quoted, list(then))
                if column.generated:
                    last.append(f"ADD {final} {place}")
                    continue
                added.append(f"ADD {quoted} {column.type} NULL {place}")
                script.cleanup.append(
                    _unless_used(table, f"{quoted} IS NOT NULL", f"ALTER TABLE {table} DROP {quoted}")
                )
            if (name, column.name) in incomplete and final != _nullable(final):
                script.report_nullable(name, column.name, f"ALTER TABLE {table} MODIFY {final}")
                final = _nullable(final)
            # With ON UPDATE, the application would fill the column before the undo does.
            interim = _without(r" ON UPDATE \S+", _nullable(final))
            if current is None or (_same(current, _nullable(current)) and not _same(current, final)):
                defaults.append(f"MODIFY {interim}")
            if not _same(final, current or interim):
                last.append(f"MODIFY {final}")
                if current:
                    script.restored.append(f"the definition of the column {column.name} of {name}")
            elif (name.name, column.name) in rounded:  # ALTER TABLE rounds the defaults that it omits
                repeated.append(f"MODIFY {final}")
            if (name, column.name) in self.numbered and not _same(final, current or interim):
                repeated.append(f"AUTO_INCREMENT = {counter(self._old.query, name)}")
        names = [each.name for each in self._dropped.columns[name]]
        for each in names:
            if quote_name(each) not in now:
                script.report_column(name, each, order.index(quote_name(each)) + 1)
        last += self._indexes(script, name, now, names)
        script.before_staging += [
            f"ALTER TABLE {table} {', '.join(each)}" for each in (added, defaults) if each
        ]
        if last:
            script.after_commit.append(f"ALTER TABLE {table} {', '.join(last + repeated)}")

    def _indexes(
        self, script: Additions, table: TableName, now: Mapping[str, str], columns: Collection[str]
    ) -> Iterator[str]:
        """Yield the clauses for indexes and checks. DROP COLUMN keeps an index that has other columns too."""
        for name, definition in self._parts[table].items():
            if (
                name.startswith("`")
                or _has(" FOREIGN KEY ", definition)
                or not _uses(name, definition, columns)
            ):
                continue
            if name in now and _same(now[name], definition):
                continue
            if name in now and not _is_remainder(now[name], definition, columns):
                script.notices.append(f"{name} of {table} has been defined again, and stays as it is")
                continue
            script.restored.append(f"{name} of {table}")
            yield f"DROP {name}, ADD {definition}" if name in now else f"ADD {definition}"

    def _add_key(self, script: Additions, key: ForeignKey) -> None:
        """The check verifies the rows, so that the key itself is added without a copy of the table."""
        child, name = key.child.table, f"CONSTRAINT {quote_name(key.name)}"
        if child in self._present:
            if name in _parts(self._live, child):
                return
            script.after_commit.append(
                f"ALTER TABLE {key.child.relation} ADD {_parts(self._old, child)[name]}"
            )
            script.restored.append(f"the foreign key {key.name} of {child}")

    def _triggers(self, script: Additions, table: TableName) -> Iterator[str]:
        then, now = (
            dict(each.query(_TRIGGERS.format(quote_text(table.schema)))) for each in (self._old, self._live)
        )
        for name in (name for name, on in then.items() if on == table.name and now.get(name) != on):
            if name in now:
                script.notices.append(
                    f"the trigger {name} does not return, because {now[name]} has one of that name"
                )
                continue
            script.restored.append(f"the trigger {name} of {table}")
            yield from self._program("TRIGGER", table.schema, name)

    def _routines(self, script: Additions, schema: str) -> Iterator[str]:
        """The triggers of a dropped database may call any of its routines."""
        then, now = (each.query(_ROUTINES.format(quote_text(schema))) for each in (self._old, self._live))
        for name, kind in (each for each in then if each not in now):
            script.restored.append(f"the {kind.lower()} {schema}.{name}")
            yield from self._program(kind, schema, name)

    def _program(self, kind: str, schema: str, name: str) -> Iterator[str]:
        [(_, mode, create, charset, collation, *_)] = self._old.query(
            f"SHOW CREATE {kind} {quote_name(schema, name)}"
        )
        yield f"USE {quote_name(schema)}"
        yield (
            f"SET sql_mode = {quote_text(mode)}, collation_connection = {quote_text(collation)},"
            f" character_set_client = {quote_text(charset if create.isascii() else 'utf8mb4')}"
        )
        yield create
        yield _STRICT


def _same(one: str, other: str) -> bool:
    """Compare definitions without the clauses that SHOW CREATE TABLE prints only at times."""
    optional = r" DEFAULT NULL\b|(?<!NOT) NULL\b| CHARACTER SET \w+|\b_(?:utf8\w*|latin1|ascii)(?=\\?')"
    return _without(optional, one) == _without(optional, other)


def _is_remainder(current: str, old: str, columns: Collection[str]) -> bool:
    """Return whether an index is what DROP COLUMN leaves of the old one."""
    now, then = (re.findall(NAME, each)[1:] for each in (current, old))
    lost = set(map(quote_name, columns))
    return "KEY " in old.partition("`")[0] and now == [each for each in then if each not in lost]


def _insert(order: list[str], column: str, old_order: list[str]) -> str:
    """Put the column after the nearest one that preceded it, and return the clause for that place."""
    earlier = [each for each in old_order[: old_order.index(column)] if each in order]
    order.insert(order.index(earlier[-1]) + 1 if earlier else 0, column)
    return f"AFTER {earlier[-1]}" if earlier else "FIRST"


def _unless_used(table: str, has_data: str, statement: str) -> str:
    is_unused = refuse(f"SELECT {quote_text(f'{table} has new data')} FROM {table} WHERE {has_data}")
    return f"LOCK TABLES {table} WRITE; {is_unused}; {statement}; UNLOCK TABLES"
