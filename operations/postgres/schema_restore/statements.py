"""The PostgreSQL implementation of `SchemaRestore` (operations/history/undo/dialect.py).

`pg_dump` supplies the definitions. It has a column, with its default and its checks, only within CREATE TABLE, so those
come from the catalogs. All statements run in the transaction of the undo.
"""

import re
import secrets
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from cluster.engines.table_name import TableName
from operations.history.engine import Server
from operations.history.undo.dialect import Additions, Earlier
from operations.history.undo.facts import ColumnName
from operations.history.undo.plan import Dropped
from operations.postgres import sequences
from operations.postgres.literals import quote_text
from operations.postgres.schema_restore.archive import Archive
from operations.postgres.schema_restore.objects import PG_CLASS, PG_NAMESPACE, Object, select_objects
from operations.postgres.table_reader import PostgresReader, quote_name, regclass

_COLUMN: Final = """
SELECT attrelid, attnum, attrelid::regclass::text, quote_ident(attname), attislocal, attnotnull,
    atthasdef AND attgenerated = '' OR typdefaultbin IS NOT NULL,
    CASE WHEN typtype = 'd' AND attgenerated = '' THEN format(' DEFAULT (''{{}}''::%s)[1]', typarray::regtype) END,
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
_LATER_CHILDREN: Final = """
WITH RECURSIVE tree (child, parent, depth) AS (
    SELECT {table}::regclass::oid, 0::oid, 0
    UNION SELECT inhrelid, inhparent, depth + 1 FROM pg_inherits JOIN tree ON inhparent = child
)
SELECT child::regclass::text, parent::regclass::text, relispartition FROM tree JOIN pg_class ON oid = child WHERE depth > 0
ORDER BY depth
"""
_DEFAULT: Final = """
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
WHERE adrelid = to_regclass({table}) AND attname = {column} AND attgenerated = ''
"""
_LEAF: Final = 1000
_INDEXES: Final = f"""
SELECT CASE WHEN c.oid IS NULL THEN 'pg_class' ELSE 'pg_constraint' END::regclass::oid, coalesce(c.oid, indexrelid),
    CASE relkind WHEN 'I' THEN (SELECT count(*) FROM pg_partition_ancestors(indrelid)) ELSE {_LEAF} END
FROM pg_index JOIN pg_class i ON i.oid = indexrelid
LEFT JOIN pg_constraint c ON conindid = indexrelid AND contype IN ('p', 'u', 'x') WHERE indexrelid >= 16384
"""
_ONLY: Final = re.compile(
    r"^(ALTER TABLE|CREATE (?:UNIQUE )?INDEX .*? ON) ONLY (?=.* USING \w+ \(|.*\n    ADD CONSTRAINT)", re.M
)
_PUBLIC_SCHEMA: Final = """
SELECT oid, concat(
    'CREATE SCHEMA public AUTHORIZATION ', nspowner::regrole,
    '; COMMENT ON SCHEMA public IS ', quote_nullable(obj_description(oid, 'pg_namespace')),
    (SELECT string_agg(format(
        '; GRANT %s ON SCHEMA public TO %s%s', privilege_type,
        CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END
    ), '') FROM aclexplode(nspacl))
) FROM pg_namespace WHERE nspname = 'public'
"""
"""pg_dump takes this schema for granted."""
_JOINED: Final = """
SELECT conrelid, confrelid FROM pg_constraint WHERE contype = 'f' AND oid = ANY ({oids})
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
    empty: str | None
    """For a domain, a clause that leaves all rows NULL, despite the default and the constraints of the domain."""
    identity_sequence: str | None
    definition: str
    """Without its default and its constraints."""
    properties: list[str]

    @property
    def object(self) -> Object:
        return Object(PG_CLASS, self.table_oid, self.number)


class PostgresSchemaRestore:
    """The definitions for one undo."""

    earlier = Earlier.NONE

    def __init__(
        self, dropped: Dropped, source: Server, old: PostgresReader, new: PostgresReader, live: PostgresReader
    ) -> None:
        self._dropped, self._old, self._live = dropped, old, live
        before, self._present = old.tables(), live.tables()
        existing = {it.name for table in self._present.values() for it in table.tree}
        expired = [it.name for name in dropped.columns for it in before[name].tree if it.name not in existing]
        self._columns = {
            (name, column.name): [
                self._column(each.name, column.name) for each in before[name].tree if each.name in existing
            ]
            for name, columns in dropped.columns.items()
            for column in sorted(columns, key=lambda it: it.generated)
        }
        """Each column in its table, followed by the same one in the partitions."""
        tables = {oid for oid, name in old.storage().items() if name in dropped.tables}
        columns = [each.object for tree in self._columns.values() for each in tree]
        self._selection = select_objects(
            old,
            new,
            live,
            tables,
            columns,
            [old.query(f"SELECT {regclass(it)}::oid")[0][0] for it in expired],
            dropped.schemas,
        )
        self._archive = Archive(source)
        self._sequences = sequences.past_keys(old, {*dropped.tables, *dropped.columns})
        self.with_default = {name for name, tree in self._columns.items() if tree[0].has_default}
        self.numbered = {name for name, tree in self._columns.items() if tree[0].identity_sequence}

    def _column(self, table: TableName, name: str) -> _Column:
        query = _COLUMN.format(table=quote_text(quote_name(*table)), column=quote_text(name))
        return _Column(*self._old.query(query)[0])

    def script(self, incomplete: Collection[ColumnName]) -> Additions:
        objects, of_columns = self._selection.objects, self._selection.of_columns
        present = self._present
        script = Additions(notices=self._selection.notices)
        script.restored += [f"the table {name}" for name in self._dropped.tables if name not in present]
        script.before_staging.append("SET LOCAL check_function_bodies = off")
        first = objects - of_columns
        for oid, statements in self._old.query(_PUBLIC_SCHEMA):
            if (public := Object(PG_NAMESPACE, oid)) in first:
                script.before_staging.append(statements)
                first -= {public}
        script.before_staging += self._created(first)
        widths = {name: len(table.columns) for name, table in present.items()}
        for (table, name), tree in self._columns.items():
            if tree[0].object in objects:
                widths[table] += 1
                script.report_column(table, name, widths[table])
            self._add_column(script, (table, name), tree, is_complete=(table, name) not in incomplete)
        script.before_defaults += self._created(of_columns)
        self._add_rest(script)
        for column, tree in self._columns.items():
            if tree[0].object in objects:
                script.before_defaults += self._later_children(column, tree[0])
        script.restored += self._selection.described
        script.after_commit += [
            f"ANALYZE {quote_name(*each)}" for each in (*self._dropped.tables, *self._dropped.columns)
        ]
        return script

    def _add_column(
        self, script: Additions, name: ColumnName, tree: list[_Column], *, is_complete: bool
    ) -> None:
        root, objects = tree[0], self._selection.objects
        is_missing = root.object in objects
        if is_missing and root.is_local:  # a parent may have passed it on already
            script.before_rows.append(
                f"ALTER TABLE {root.table} ADD COLUMN IF NOT EXISTS {root.name} {root.definition}"
                + (
                    f"{root.empty}; ALTER TABLE {root.table} ALTER {root.name} DROP DEFAULT"
                    if root.empty
                    else ""
                )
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

    def _later_children(self, name: ColumnName, root: _Column) -> Iterator[str]:
        """Pass the default on to the partitions and the inheriting tables that are newer than the span."""
        table = quote_text(quote_name(*name[0]))
        old = {child for child, *_ in self._old.query(_LATER_CHILDREN.format(table=table))}
        origins: dict[str, str] = {}
        for child, parent, is_partition in self._live.query(_LATER_CHILDREN.format(table=table)):
            if child not in old and root.is_local:
                origins[child] = origins.get(parent, parent)
                query = _DEFAULT.format(table=quote_text(origins[child]), column=quote_text(name[1]))
                for (default,) in self._old.query(query):
                    yield f"ALTER TABLE ONLY {child} ALTER {root.name} SET DEFAULT {default}"
                if not is_partition and root.has_default:
                    yield f"UPDATE ONLY {child} SET {root.name} = DEFAULT WHERE num_nulls({root.name}) = 1"

    def _is_nullable(self, name: ColumnName) -> bool:
        table, column = quote_text(quote_name(*name[0])), quote_text(name[1])
        query = f"SELECT FROM pg_attribute WHERE attrelid = {table}::regclass AND attname = {column} AND NOT attnotnull"
        return bool(self._live.query(query))

    def _numbering(self, column: _Column, name: str) -> list[str]:
        """Number the later rows of an identity column. Its own sequence cannot exist until it is NOT NULL."""
        sequence = self._sequences[name]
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

    def _add_rest(self, script: Additions) -> None:
        """Add the positions of sequences, defaults, constraints, indexes, triggers and the like."""
        objects, order = self._selection.objects, {each: at for at, each in enumerate(self._archive.objects)}
        oids = f"ARRAY{sorted(each.oid for each in objects)}::oid[]"
        for catalog, oid, table, is_check, statement in self._old.query(_WITHIN_TABLES.format(oids=oids)):
            it = Object(catalog, oid)
            if it in objects and it not in order and Object(PG_CLASS, table) not in objects:
                (script.after_rows if is_check else script.before_defaults).append(statement)
        script.after_rows += self._post_data()
        storage = self._old.storage()
        for ends in self._old.query(_JOINED.format(oids=oids)):
            script.locked += [self._present[it] for it in map(storage.get, ends) if it in self._present]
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
                if moved := self._sequences.get(name):
                    last, is_called = moved.last, moved.is_called
                script.before_defaults.append(f"SELECT setval({quote_text(name)}, {last}, {is_called})")

    def _post_data(self) -> Iterator[str]:
        """Create indexes from the partitions upwards, without ONLY. So they also reach partitions that came later."""
        rest, levels = set(self._selection.objects), dict[int, set[Object]]()
        for catalog, oid, depth in self._old.query(_INDEXES):
            if Object(catalog, oid) in rest:
                levels.setdefault(depth, set()).add(Object(catalog, oid))
        for depth, indexes in sorted(levels.items(), reverse=True):
            statements, rest = self._archive.statements(indexes, "post-data"), rest - indexes
            yield (statements if depth == _LEAF else _ONLY.sub(r"\1 ", statements)) + "\n"
        if statements := self._archive.statements(rest, "post-data"):
            yield f"{statements}\n"


def _counter(column: _Column) -> str:
    return f"pg_temp.sixfold_{column.table_oid}_{column.number}"
