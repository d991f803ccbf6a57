"""The MySQL implementation of `Inspector` (operations/history/undo/check.py). It reads information_schema."""

import json
from collections.abc import Collection, Mapping
from typing import Final

from cluster.engines.table_name import TableName
from operations.history.undo.check import Definition, ForeignKey, KeyEnd
from operations.history.undo.stage import NUMBER, Stage
from operations.mysql.quoting import quote_text
from operations.mysql.table_definitions import foreign_keys
from operations.mysql.table_reader import SYSTEM_SCHEMAS, MysqlReader


def _joined(expressions: str, separator: str = " ") -> str:
    """The columns of information_schema have various collations."""
    parts = (f"CONVERT({each} USING utf8mb4)" for each in expressions.split("|"))
    return f"concat_ws('{separator}', {', '.join(parts)})"


def _objects(name: str, source: str, definition: str, *, on: str, columns: str = "''", rest: str = "") -> str:
    """`on` has the schema and the table. MySQL rewrites the character sets of an expression's literals."""
    schema, table = on.split("|")
    text = f"regexp_replace({_joined(definition)}, '_(utf8mb[34]|latin1|ascii)|[; ]+$', '')"
    return (
        f"SELECT {_joined(name, '')} name, {_joined(schema)} in_schema, {_joined(table)} in_table,"
        f" {_joined(columns)} parts, sha2({text}, 256) hash FROM information_schema.{source}"
        f" WHERE {schema} NOT IN {SYSTEM_SCHEMAS} {rest}"
    )


def _listed(expressions: str, order: str) -> str:
    return f"group_concat({_joined(expressions)} ORDER BY {order})"


_TABLE: Final = "table_schema|table_name"
_OF_TABLE: Final = "' of '|table_schema|'.'|table_name"
_COLUMNS: Final = "group_concat(column_name SEPARATOR '\\n')"
_DEFAULT: Final = "IF(data_type = 'timestamp' AND column_default REGEXP '^[0-9]', 'a time', column_default)"
"""The catalog has such a default as text, in the time zone of the session that defined it."""
_CATALOG: Final = "\nUNION ALL ".join(
    [
        _objects("'the database '|schema_name", "schemata", "default_collation_name", on="schema_name|''"),
        _objects(
            "IF(table_type = 'VIEW', 'the view ', 'the table ')|table_schema|'.'|table_name",
            "tables",
            "engine|table_collation|IF(table_type = 'VIEW', '', table_comment)",
            on="table_schema|IF(table_type = 'VIEW', '', table_name)",
        ),
        _objects(
            f"'the column '|column_name|{_OF_TABLE}",
            "columns",
            f"column_type|collation_name|{_DEFAULT}|extra|column_comment|generation_expression|srs_id",
            on=_TABLE,
            columns="column_name",
            rest="AND (table_schema, table_name) NOT IN (SELECT table_schema, table_name FROM information_schema.views)",
        ),
        _objects(
            f"'the NOT NULL constraint of '|column_name|{_OF_TABLE}",
            "columns",
            "''",
            on=_TABLE,
            columns="column_name",
            rest="AND is_nullable = 'NO'"
            " AND (table_schema, table_name) NOT IN (SELECT table_schema, table_name FROM information_schema.views)",
        ),
        _objects(
            f"'the index '|index_name|{_OF_TABLE}",
            "statistics",
            _listed(
                "column_name|expression|sub_part|collation|non_unique|index_type|is_visible", "seq_in_index"
            ),
            on=_TABLE,
            columns=_COLUMNS,
            rest="GROUP BY table_schema, table_name, index_name",
        ),
        _objects(
            f"'the foreign key '|constraint_name|{_OF_TABLE}",
            "key_column_usage JOIN information_schema.referential_constraints"
            " USING (constraint_schema, constraint_name, table_name, referenced_table_name)",
            _listed(
                "column_name|referenced_table_name|referenced_column_name|update_rule|delete_rule",
                "ordinal_position",
            ),
            on=_TABLE,
            columns=_COLUMNS,
            rest="GROUP BY table_schema, table_name, constraint_name",
        ),
        _objects(
            f"'the check '|constraint_name|{_OF_TABLE}",
            "table_constraints JOIN information_schema.check_constraints USING (constraint_schema, constraint_name)",
            "check_clause|enforced",
            on=_TABLE,
            rest="AND constraint_type = 'CHECK'",
        ),
        _objects(
            f"'the partition '|partition_name|' '|subpartition_name|{_OF_TABLE}",
            "partitions",
            "partition_method|partition_expression|partition_description|subpartition_expression",
            on=_TABLE,
            rest="AND partition_name IS NOT NULL",
        ),
        _objects(
            "'the trigger '|trigger_schema|'.'|trigger_name",
            "triggers",
            "event_object_table|action_timing|event_manipulation|sql_mode|definer|action_statement",
            on="trigger_schema|event_object_table",
        ),
        _objects(
            "'the '|lower(routine_type)|' '|routine_schema|'.'|routine_name",
            "routines",
            "dtd_identifier|sql_mode|definer|security_type|routine_definition",
            on="routine_schema|''",
        ),
        _objects("'the event '|event_schema|'.'|event_name", "events", "''", on="event_schema|''"),
    ]
)


class MysqlInspector:
    """The catalogs of the three states."""

    def __init__(self, *states: MysqlReader) -> None:
        self._states = states

    def definitions(self, state: int) -> dict[str, Definition]:
        reader = self._states[state]
        return {
            name: Definition(
                TableName(schema, table) if table else None, frozenset(columns.splitlines()), hash
            )
            for name, schema, table, columns, hash in reader.query(_CATALOG)
            if reader.sees(schema)
        }

    def differing(self, expected: Mapping[str, str]) -> str:
        listed = quote_text(json.dumps(list(expected.items())))
        columns = "name varchar(400) CHARSET utf8mb4 PATH '$[0]', hash char(64) CHARSET utf8mb4 PATH '$[1]'"
        return (
            f"SELECT e.name, c.hash FROM JSON_TABLE({listed}, '$[*]' COLUMNS ({columns})) e"
            f" LEFT JOIN ({_CATALOG}) c ON c.name = e.name COLLATE utf8mb4_bin"
            " WHERE NOT c.hash <=> e.hash COLLATE utf8mb4_bin"
        )

    def types(self, state: int, table: TableName, columns: Collection[str]) -> dict[str, tuple[str, str]]:
        return {}  # a column's type is complete in itself

    def foreign_keys(self, stages: Collection[Stage]) -> list[ForeignKey]:
        """MySQL adds a restored key without looking at the rows."""
        old, _, live = self._states
        tables = live.tables() | {each.table.name: each.table for each in stages}
        changes = {each.change.name: each.change for each in stages}

        def exists(end: KeyEnd) -> bool:
            return end.table in tables and {*end.columns} <= {*tables[end.table].names}

        def returns(end: KeyEnd) -> bool:
            change = changes.get(end.table)
            return change is not None and (change.is_dropped or not {*end.columns}.isdisjoint(change.lost))

        restored = [each for each in foreign_keys(old.query) if returns(each.child) or returns(each.parent)]
        keys = dict.fromkeys([*foreign_keys(live.query), *restored])
        return [each for each in keys if exists(each.child) and exists(each.parent)]

    def searching(self, stage: Stage, checksums: str, message: str) -> list[str]:
        """Only a SELECT reads without locks. Its join skips the scan if there is no checksum."""
        found = (
            f"SELECT {message} FROM ({checksums}) wanted STRAIGHT_JOIN {stage.names['t']} t"
            f" ON {stage.checksum(stage.key)} = wanted.{NUMBER} LIMIT 1"
        )
        return [f"SELECT ({found}) INTO @sixfold_problem", stage.sql.refuse("SELECT @sixfold_problem")]

    def problems(self, stage: Stage) -> list[str]:
        return []  # MySQL enforces all other constraints, and keeps a counter above its keys
