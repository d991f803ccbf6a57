"""The PostgreSQL implementation of `SchemaRestore` (operations/history/undo_schema.py).

`pg_dump` supplies the definitions. It has a column, with its default and its checks, only within CREATE TABLE, so those
come from the catalogs. All statements run in the transaction of the undo.
"""

import secrets
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from cluster.engines.table_name import TableName
from operations.history.engine import Server
from operations.history.undo_schema import ColumnName, Dropped, SchemaScript
from operations.postgres import sequences
from operations.postgres.literals import quote_text
from operations.postgres.schema_restore.archive import Archive
from operations.postgres.schema_restore.objects import PG_CLASS, Object, select_objects
from operations.postgres.table_reader import APPLICATION_SETTINGS, OWN_SETTINGS, PostgresReader, quote_name

_COLUMN: Final = """
SELECT attrelid, attnum, attrelid::regclass::text, quote_ident(attname), attislocal, attnotnull,
    atthasdef AND attgenerated = '' OR typdefaultbin IS NOT NULL,
    CASE WHEN attidentity <> '' THEN pg_get_serial_sequence(attrelid::regclass::text, attname) END,
    concat(
        format_type(atttypid, atttypmod), ' COMPRESSION ' || CASE attcompression WHEN 'p' THEN 'pglz' WHEN 'l' THEN 'lz4' END,
        ' COLLATE ' || nullif(attcollation, typcollation)::regcollation,
        (SELECT format(' GENERATED ALWAYS AS (%s) %s', pg_get_expr(adbin, adrelid), CASE attgenerated WHEN 's' THEN 'STORED' END)
            FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum) AND attgenerated <> '')
    ),
    array_remove(ARRAY[
        format('COMMENT ON COLUMN %s.%I IS ', attrelid::regclass, attname) || quote_literal(col_description(attrelid, attnum)),
        alter || 'SET STATISTICS ' || nullif(attstattarget, -1),
        alter || 'SET (' || array_to_string(attoptions, ', ') || ')',
        alter || 'SET STORAGE ' || CASE nullif(attstorage, typstorage)
            WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN' WHEN 'x' THEN 'EXTENDED' END
    ], NULL) || ARRAY(
        SELECT format(
            'GRANT %s (%I) ON %s TO %s%s', privilege_type, attname, attrelid::regclass,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END
        ) FROM aclexplode(attacl)
    )
FROM pg_attribute JOIN pg_type t ON t.oid = atttypid, format('ALTER TABLE ONLY %s ALTER %I ', attrelid::regclass, attname) alter
WHERE attrelid = {table}::regclass AND attname = {column}
"""
_WITHIN_TABLES: Final = """
SELECT d.tableoid, d.oid, adrelid, false,
    format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s', adrelid::regclass, attname, pg_get_expr(adbin, adrelid))
FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = '' AND d.oid = ANY ({oids})
UNION ALL
SELECT tableoid, oid, conrelid, true,
    format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid))
    || coalesce(format('; COMMENT ON CONSTRAINT %I ON %s IS ', conname, conrelid::regclass)
        || quote_literal(obj_description(oid, 'pg_constraint')), '')
FROM pg_constraint WHERE contype = 'c' AND conislocal AND conrelid <> 0 AND oid = ANY ({oids}) ORDER BY 2
"""
_RELATIONS: Final = """
SELECT oid, oid::regclass::text, relkind = 'S' FROM pg_class
WHERE oid = ANY ({oids}) AND (relkind = 'S' OR relkind = 'm' AND relispopulated)
"""


class _Column(NamedTuple):
    """A column of a table or of a partition. The names are quoted."""

    table_oid: int
    number: int
    table: str
    name: str
    is_local: bool
    is_not_null: bool
    has_default: bool
    identity_sequence: str | None
    definition: str
    """Without its default and its constraints."""
    properties: list[str]

    @property
    def object(self) -> Object:
        return Object(PG_CLASS, self.table_oid, self.number)


class PostgresSchemaRestore:
    """The definitions for one undo."""

    def __init__(
        self, dropped: Dropped, source: Server, old: PostgresReader, new: PostgresReader, live: PostgresReader
    ) -> None:
        self._dropped, self._old, self._live = dropped, old, live
        before = old.tables()
        self._columns = {
            (name, column.name): [self._column(each.name, column.name) for each in before[name].tree]
            for name, columns in dropped.columns.items()
            for column in sorted(columns, key=lambda it: it.generated)
        }
        """Each column in its table, followed by the same one in the partitions."""
        tables = {oid for oid, name in old.storage().items() if name in dropped.tables}
        columns = [each.object for tree in self._columns.values() for each in tree]
        self._selection = select_objects(old, new, live, tables, columns)
        self._archive = Archive(source)
        self.with_default = {name for name, tree in self._columns.items() if tree[0].has_default}
        self.numbered = {name for name, tree in self._columns.items() if tree[0].identity_sequence}

    def _column(self, table: TableName, name: str) -> _Column:
        query = _COLUMN.format(table=quote_text(quote_name(*table)), column=quote_text(name))
        return _Column(*self._old.query(query)[0])

    def script(self, incomplete: Collection[ColumnName]) -> SchemaScript:
        objects, of_columns = self._selection.objects, self._selection.of_columns
        present = self._live.tables()
        script = SchemaScript(notices=self._selection.notices)
        script.restored += [f"the table {name}" for name in self._dropped.tables if name not in present]
        script.before_rows += self._created(objects - of_columns)
        widths = {name: len(table.columns) for name, table in present.items()}
        for (table, name), tree in self._columns.items():
            if tree[0].object in objects:
                widths[table] += 1
                script.report_column(table, name, widths[table])
            self._add_column(script, (table, name), tree, is_complete=(table, name) not in incomplete)
        script.before_defaults += self._created(of_columns)
        self._add_rest(script)
        script.restored += self._selection.described
        script.after_rows += [
            f"ANALYZE {quote_name(*each)}" for each in (*self._dropped.tables, *self._dropped.columns)
        ]
        # The functions of constraints, indexes and generated columns may depend on the application's settings.
        for statements in (script.before_rows, script.after_rows):
            statements[:] = [
                f"{APPLICATION_SETTINGS}; SET LOCAL check_function_bodies = off",
                *statements,
                OWN_SETTINGS,
            ]
        return script

    def _add_column(
        self, script: SchemaScript, name: ColumnName, tree: list[_Column], *, is_complete: bool
    ) -> None:
        root, objects = tree[0], self._selection.objects
        is_missing = root.object in objects
        if is_missing and root.is_local:  # a parent may have passed it on already
            script.before_rows.append(
                f"ALTER TABLE {root.table} ADD COLUMN IF NOT EXISTS {root.name} {root.definition}"
            )
        if is_missing:
            script.after_rows += [statement for each in tree for statement in each.properties]
        if root.identity_sequence and is_missing:
            script.before_defaults += self._numbering(root, root.identity_sequence)
        elif (required := [each for each in tree if each.is_not_null]) and (
            is_missing or self._is_nullable(name)
        ):
            statements = [f"ALTER TABLE {each.table} ALTER {each.name} SET NOT NULL" for each in required]
            if not is_complete:
                script.report_nullable(*name, statements[0])
                return
            script.after_rows += statements
            if not is_missing:
                script.restored.append(f"the NOT NULL constraint of the column {name[1]} of {name[0]}")

    def _is_nullable(self, name: ColumnName) -> bool:
        table, column = quote_text(quote_name(*name[0])), quote_text(name[1])
        query = f"SELECT FROM pg_attribute WHERE attrelid = {table}::regclass AND attname = {column} AND NOT attnotnull"
        return bool(self._live.query(query))

    def _numbering(self, column: _Column, name: str) -> list[str]:
        """Number the later rows of an identity column. Its own sequence cannot exist until it is NOT NULL."""
        sequence = sequences.sequences(self._old)[name]
        return [
            f"CREATE TEMPORARY SEQUENCE {_counter(column)} INCREMENT {sequence.increment} MINVALUE {sequence.lowest}"
            f" MAXVALUE {sequence.highest}; SELECT setval('{_counter(column)}', {sequence.last}, {sequence.is_called})",
            f"UPDATE {column.table} SET {column.name} = nextval('{_counter(column)}') WHERE {column.name} IS NULL",
            f"ALTER TABLE {column.table} ALTER {column.name} SET NOT NULL",
        ]

    def _created(self, objects: Collection[Object]) -> Iterator[str]:
        if statements := self._archive.statements(objects, "pre-data"):
            # A new role has no default privileges, which would be added to those of the objects.
            role = f"sixfold_restore_{secrets.token_hex(8)}"
            yield (
                f"CREATE ROLE {role} SUPERUSER; SET LOCAL ROLE {role};\n{statements}\n"
                f"RESET ROLE; REASSIGN OWNED BY {role} TO SESSION_USER; DROP ROLE {role}"
            )

    def _add_rest(self, script: SchemaScript) -> None:
        """Add the positions of sequences, defaults, constraints, indexes, triggers and the like."""
        objects, order = self._selection.objects, {each: at for at, each in enumerate(self._archive.objects)}
        oids = f"ARRAY{sorted(each.oid for each in objects)}::oid[]"
        for catalog, oid, table, is_check, statement in self._old.query(_WITHIN_TABLES.format(oids=oids)):
            it = Object(catalog, oid)
            if it in objects and it not in order and Object(PG_CLASS, table) not in objects:
                (script.after_rows if is_check else script.before_defaults).append(statement)
        if statements := self._archive.statements(objects, "post-data"):
            script.after_rows.append(f"{statements}\n")
        counters = {
            tree[0].identity_sequence: tree[0] for tree in self._columns.values() if tree[0].object in objects
        }
        relations = [
            each
            for each in self._old.query(_RELATIONS.format(oids=oids))
            if Object(PG_CLASS, each[0]) in objects
        ]
        for _, name, is_sequence in sorted(relations, key=lambda it: order.get(Object(PG_CLASS, it[0]), 0)):
            if not is_sequence:
                script.after_rows.append(f"REFRESH MATERIALIZED VIEW {name}")
            elif name in counters:
                counter = _counter(counters[name])
                script.before_defaults.append(
                    f"SELECT setval({quote_text(name)}, last_value, is_called) FROM {counter}; DROP SEQUENCE {counter}"
                )
            else:
                [(last, is_called)] = self._old.query(f"SELECT last_value, is_called FROM {name}")
                script.before_defaults.append(f"SELECT setval({quote_text(name)}, {last}, {is_called})")


def _counter(column: _Column) -> str:
    return f"pg_temp.sixfold_{column.table_oid}_{column.number}"
