"""The PostgreSQL implementation of `UndoDialect` (operations/history/undo_dialect.py)."""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from cluster.engines.table_name import TableName
from cluster.settings.postgres_sessions import TIMEOUTS, known_to
from operations.comparison.tables import Column, Row, Table, Value
from operations.history.engine import Server
from operations.history.undo_dialect import ForeignKey, KeyEnd, Related, TableRules
from operations.history.undo_schema import Dropped
from operations.postgres import large_objects, sequences, unvalidated
from operations.postgres.literals import quote_text
from operations.postgres.schema_restore.statements import PostgresSchemaRestore
from operations.postgres.table_reader import (
    APPLICATION_SETTINGS,
    OWN_SETTINGS,
    PostgresReader,
    hash_of,
    quote_name,
    relation,
)
from operations.text import counted
from runtime.sql.postgres import major_of

_EVENTS: Final = ("INSERT", "UPDATE", "DELETE")
_NUMBER_TYPES: Final = re.compile(r"(smallint|integer|bigint|numeric(\([0-9,-]+\))?)")

_KEY_END: Final = """(
    SELECT ARRAY[n.nspname::text, root.relname::text, (CASE relation.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END) || relation.oid::regclass]
        || (SELECT array_agg(attname::text ORDER BY position) FROM unnest({columns}) WITH ORDINALITY k (number, position)
            JOIN pg_attribute ON attrelid = relation.oid AND attnum = k.number)
    FROM pg_class relation
    JOIN pg_class root ON root.oid = coalesce(pg_partition_root(relation.oid), relation.oid)
    JOIN pg_namespace n ON n.oid = root.relnamespace WHERE relation.oid = {table}
)"""
_FOREIGN_KEYS: Final = f"""
SELECT conname, convalidated, {_KEY_END.format(table="conrelid", columns="conkey")}, {_KEY_END.format(table="confrelid", columns="confkey")}
FROM pg_constraint c WHERE contype = 'f' AND conparentid = 0 AND to_jsonb(c) -> 'conenforced' IS DISTINCT FROM 'false'
ORDER BY 1
"""
_EXTENSION_OPERATORS: Final = """
SELECT format_type(t.oid, NULL), o.oprnamespace::regnamespace::text
FROM pg_operator o JOIN pg_type t ON o.oprleft IN (t.oid, t.typbasetype)
WHERE o.oprname = '=' AND o.oprleft = o.oprright AND o.oprnamespace <> 'pg_catalog'::regnamespace
"""

# The following queries read `tree`: a table and its partitions.
_REINSERTED: Final = """
SELECT attname, every(
    attidentity <> 'a' AND indisunique AND indnatts = 1 AND indkey[0] = attnum AND indcollation[0] = attcollation
    AND indpred IS NULL AND NOT indnullsnotdistinct
) FROM pg_attribute LEFT JOIN pg_index ON indrelid = attrelid AND (indisunique OR indisexclusion) AND (
    attnum = ANY (indkey) OR (indexrelid, attrelid, attnum::int) IN (
        SELECT objid, refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = indexrelid
    )
)
WHERE attrelid IN (TABLE tree) AND (attidentity = 'a' OR indrelid IS NOT NULL) GROUP BY 1
"""
"""pg_depend has the columns of an index's expressions and of its predicate."""
_REQUIRED: Final = """
SELECT attname FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid IN (TABLE tree) AND attnum > 0
    AND (attnotnull OR typnotnull) AND NOT atthasdef AND attidentity = '' AND typdefaultbin IS NULL
"""
_OBSTACLES: Final = """
SELECT format('the trigger %I, which is enabled on replicas', tgname), tgtype & 4 > 0, tgtype & 16 > 0, tgtype & 8 > 0
FROM pg_trigger WHERE tgrelid IN (TABLE tree) AND tgenabled IN ('A', 'R')
UNION ALL
SELECT format('the rule %I, which is enabled on replicas', rulename), ev_type = '3', ev_type = '2', ev_type = '4'
FROM pg_rewrite WHERE ev_class IN (TABLE tree) AND ev_enabled IN ('A', 'R')
UNION ALL
SELECT format('the deferrable exclusion constraint %I', conname), true, false, false
FROM pg_constraint JOIN pg_index ON indexrelid = conindid
WHERE conrelid IN (TABLE tree) AND contype <> 'f' AND condeferrable AND indisexclusion
UNION ALL
SELECT format('the temporal foreign key %I', conname), true, true, true FROM pg_constraint c
WHERE contype = 'f' AND to_jsonb(c) -> 'conperiod' = 'true' AND (conrelid IN (TABLE tree) OR confrelid IN (TABLE tree))
"""
_DEFERRABLE_KEYS: Final = """
SELECT conname, (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END FROM pg_class WHERE oid = conrelid) || conrelid::regclass,
    (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey)),
    pg_get_constraintdef(oid) LIKE 'UNIQUE NULLS NOT DISTINCT%'
FROM pg_constraint WHERE conrelid IN (TABLE tree) AND contype IN ('p', 'u') AND condeferrable AND conparentid = 0
"""


def with_partitions(name: TableName, query: str) -> str:
    """Let the query read `tree`, which has the OIDs of the table and its partitions."""
    oid = f"{quote_text(quote_name(*name))}::regclass"
    return f"WITH tree AS (SELECT {oid}::oid UNION SELECT relid::oid FROM pg_partition_tree({oid})) {query}"


def _foreign_keys(reader: PostgresReader) -> Iterator[ForeignKey]:
    for name, is_validated, *ends in reader.query(_FOREIGN_KEYS):
        child, parent = (KeyEnd(TableName(*end[:2]), end[2], tuple(end[3:])) for end in ends)
        yield ForeignKey(name, child, parent, is_validated)


def _block(body: str) -> str:
    tag = "$undo$"
    while tag in body:
        tag = f"{tag[:-1]}_$"
    return f"DO {tag} #variable_conflict use_column\nBEGIN\n  {body};\nEND {tag}"


class PostgresUndo:
    """The SQL for one undo. `old` and `new` are the ends of the span."""

    exclusive_lock = ""  # the script locks whole tables
    shared_lock = " FOR KEY SHARE"
    name = staticmethod(quote_name)
    relation = staticmethod(relation)

    def __init__(self, old: PostgresReader, new: PostgresReader, live: PostgresReader) -> None:
        self._old, self._new, self._live = old, new, live
        self._referring: dict[TableName, list[str]] = {}
        self._absent_objects: set[int] = set()
        self.query, self.query_old = live.query, old.query
        self.live_rows = live.rows_where
        self._major = major_of(live.connection)
        self._operator_schemas = dict(self.query(_EXTENSION_OPERATORS))

    def schema_restore(self, dropped: Dropped, source: Server) -> PostgresSchemaRestore:
        for name in (*dropped.tables, *dropped.columns):
            self._referring[name] = large_objects.referring_columns(self._old, name)
        return PostgresSchemaRestore(dropped, source, self._old, self._new, self._live)

    def foreign_keys(self) -> list[ForeignKey]:
        earlier = set(_foreign_keys(self._old))
        return [it if it in earlier else it._replace(is_validated=True) for it in _foreign_keys(self._live)]

    def rules(self, table: Table) -> TableRules:
        obstacles = {
            event: obstacle
            for obstacle, *applies in self.query(with_partitions(table.name, _OBSTACLES))
            for event, does_apply in zip(_EVENTS, applies, strict=True)
            if does_apply
        }
        reinserted = dict(self.query(with_partitions(table.name, _REINSERTED)))
        required = {name for (name,) in self.query(with_partitions(table.name, _REQUIRED))}
        generated = [each.name for each in table.columns if each.generated]
        unique = {name for name, is_simple in reinserted.items() if is_simple}
        return TableRules(reinserted, (), obstacles, generated, required=required, unique=unique)

    def insert(self, table: TableName, columns: Sequence[str], rows: Sequence[str]) -> str:
        head = f"INSERT INTO {quote_name(*table)}"
        if not columns:
            return f"{head} SELECT FROM generate_series(1, {len(rows)})"
        return (
            f"{head} ({', '.join(map(quote_name, columns))}) OVERRIDING SYSTEM VALUE VALUES\n"
            + ",\n".join(rows)
        )

    def literal(self, column: Column, value: Value) -> str:
        if value is None:
            return "NULL"
        if _NUMBER_TYPES.fullmatch(column.type) and re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", value):
            return value
        # Only types outside pg_catalog are qualified. A composite value cannot be compared without its type.
        return quote_text(value, self._old.encoding) + (f"::{column.type}" if "." in column.type else "")

    def equals(self, column: Column) -> str:
        schema = self._operator_schemas.get(re.sub(r"\([^()]*\)$", "", column.type))
        return f"OPERATOR({schema}.=)" if schema else "="

    def exact_match(self, column: Column, value: Value) -> str:
        return ""

    def key_hash(self, table: Table) -> str:
        return hash_of(table, table.key or table.names)

    def checksum(self, table: Table) -> str:
        return hash_of(table, table.names)

    def require(self, condition: str, message: str) -> str:
        return _block(f"IF NOT {condition}\n  THEN RAISE USING MESSAGE = {quote_text(message)}; END IF")

    def opening(self, tables: Sequence[Table]) -> list[str]:
        locks = [f"LOCK TABLE {', '.join(map(relation, tables))} IN EXCLUSIVE MODE"] if tables else []
        # A printed script runs in the user's session.
        timeouts = known_to(self._major, {**TIMEOUTS, "lock_timeout": "'10s'"})
        return [
            "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE",
            "; ".join(f"SET LOCAL {name} = {value}" for name, value in timeouts.items()),
            f"{OWN_SETTINGS}; SET LOCAL session_replication_role = replica",
            *locks,
        ]

    def closing(self, tables: Sequence[Table]) -> list[str]:
        return [each for table in tables for each in self._unique_checks(table)]

    def _unique_checks(self, table: Table) -> Iterator[str]:
        """Verify the deferrable keys, which are enforced by triggers, and so not during the script."""
        for name, source, columns, nulls_are_equal in self.query(
            with_partitions(table.name, _DEFERRABLE_KEYS)
        ):
            where = "" if nulls_are_equal else f" WHERE num_nulls({columns}) = 0"
            yield self.require(
                f"NOT EXISTS (SELECT FROM {source}{where} GROUP BY {columns} HAVING count(*) > 1)",
                f"a restored row of {table.name} would be a duplicate (constraint {name})",
            )

    def around_writes(self, tables: Sequence[Table]) -> tuple[list[str], list[str]]:
        found = unvalidated.obstacles(self._old, self._live, (it.name for each in tables for it in each.tree))
        unchanged = [
            self.require(
                f"(pg_get_constraintdef({each.oid}) IS NOT DISTINCT FROM {quote_text(each.definition)})",
                f"the constraint {each.name} of {each.owner} has changed since",
            )
            for each in found
        ]
        before = [*unchanged, *unvalidated.dropping(found), APPLICATION_SETTINGS]
        return before, [*unvalidated.adding(found), OWN_SETTINGS]

    def note_restored(self, table: Table, rows: Sequence[Row]) -> None:
        if table.name not in self._referring:
            self._referring[table.name] = large_objects.referring_columns(self._live, table.name)
        positions = [at for at, name in enumerate(table.names) if name in self._referring[table.name]]
        values = (row.values[at] for at in positions for row in rows)
        self._absent_objects.update(large_objects.absent(self._live, values))

    def related(self, chosen: Collection[TableName], restored: Sequence[Table]) -> Iterator[Related]:
        if oids := large_objects.existing(self._old, self._absent_objects):
            statements = large_objects.recreate(self._old, self._live, oids)
            yield Related(f"{counted(len(oids), 'large object')} that the rows refer to", statements)
        names = {each.name for each in restored}
        for before, current in sequences.rewound(self._old, self._new, self._live, chosen, names):
            yield Related(f"the position of the sequence {before.name}", [sequences.advance(before, current)])

    def inexact_values(self, table: Table) -> Iterator[str]:
        return self._old.inexact_values(table)
