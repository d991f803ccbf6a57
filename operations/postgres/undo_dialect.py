"""The PostgreSQL implementation of `UndoDialect` (operations/history/undo/dialect.py)."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from cluster.engines.table_name import TableName
from cluster.settings.postgres_sessions import TIMEOUTS, known_to
from operations.comparison.tables import Column, Table, Value
from operations.history.engine import Server
from operations.history.undo.dialect import Additions, Batch, Join
from operations.history.undo.facts import Change, TableRules
from operations.history.undo.plan import Dropped
from operations.postgres import large_objects, sequences, unvalidated
from operations.postgres.literals import quote_text
from operations.postgres.schema_restore.statements import PostgresSchemaRestore
from operations.postgres.table_reader import (
    APPLICATION_SETTINGS,
    OWN_SETTINGS,
    PostgresReader,
    hash_of,
    quote_name,
    regclass,
    relation,
    with_partitions,
)
from operations.text import counted
from runtime.sql.postgres import major_of

_EVENTS: Final = ("INSERT", "UPDATE", "DELETE")
_PLANNING: Final = (
    "SET LOCAL random_page_cost = 0.25; SET LOCAL work_mem = '64MB'; SET LOCAL default_statistics_target = 10"
)
"""While other clients wait, rows should be found through their keys, and not by a scan of a large table."""
_LOCKING: Final = """FOR attempt IN 1..17 LOOP BEGIN
    PERFORM set_config('lock_timeout', least(100 * attempt, 700)::text, true);
    {};
    PERFORM set_config('lock_timeout', '10s', true);
    RETURN;
  EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    IF attempt = 17 THEN RAISE; END IF;
    PERFORM pg_sleep(0.1);
  END; END LOOP"""
"""Other clients queue behind a lock that waits for a long transaction. So each attempt soon gives way to them."""

_COLUMN_NUMBERS: Final = "FROM pg_attribute WHERE attrelid = {} AND attnum > 0 AND NOT attisdropped"
_EXTENSION_OPERATORS: Final = """
SELECT format_type(t.oid, NULL), o.oprnamespace::regnamespace::text
FROM pg_operator o JOIN pg_type t ON o.oprleft IN (t.oid, t.typbasetype)
WHERE o.oprname = '=' AND o.oprleft = o.oprright AND o.oprnamespace <> 'pg_catalog'::regnamespace
"""

# The following queries read `tree`: a table and its partitions.
_REINSERTED: Final = """
SELECT attname FROM pg_attribute LEFT JOIN pg_index ON indrelid = attrelid AND (indisunique OR indisexclusion) AND (
    attnum = ANY (indkey) OR (indexrelid, attrelid, attnum::int) IN (
        SELECT objid, refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = indexrelid
    )
)
WHERE attrelid IN (TABLE tree) AND (attidentity = 'a' OR indrelid IS NOT NULL)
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


def _block(body: str) -> str:
    tag = "$undo$"
    while tag in body:
        tag = f"{tag[:-1]}_$"
    return f"DO {tag} #variable_conflict use_column\nDECLARE problem text; BEGIN\n  {body};\nEND {tag}"


class PostgresUndo:
    """The SQL for one undo. `old` and `new` are the ends of the span."""

    exclusive_lock = ""  # the script locks whole tables
    shared_lock = " FOR KEY SHARE"
    join = " CROSS JOIN "
    has_transactional_ddl = numbers_are_ids = True
    rows_bytes = 2 << 20
    own_settings: Sequence[str] = (OWN_SETTINGS,)
    application_settings: Sequence[str] = (APPLICATION_SETTINGS,)
    name = staticmethod(quote_name)
    text = staticmethod(quote_text)
    relation = staticmethod(relation)

    def __init__(self, old: PostgresReader, new: PostgresReader, live: PostgresReader) -> None:
        self._old, self._new, self._live = old, new, live
        self._major = major_of(live.connection)
        self._operator_schemas = dict(live.query(_EXTENSION_OPERATORS))

    def rules(self, table: Table) -> TableRules:
        found, reinserted, required = (
            self._live.query(with_partitions(table.name, each))
            for each in (_OBSTACLES, _REINSERTED, _REQUIRED)
        )
        obstacles = {
            event: obstacle
            for obstacle, *applies in found
            for event, does_apply in zip(_EVENTS, applies, strict=True)
            if does_apply
        }
        return TableRules({name for (name,) in reinserted}, (), obstacles, {name for (name,) in required})

    def column_numbers(self, before: Table, after: Table) -> tuple[Mapping[str, int], Mapping[str, int]]:
        query = f"SELECT attname, attnum {_COLUMN_NUMBERS.format(regclass(before.name))}"
        return dict(self._old.query(query)), dict(self._new.query(query))

    def dropped_schemas(self) -> Collection[int]:
        then, afterwards = (set(it.query("SELECT oid FROM pg_namespace")) for it in (self._old, self._new))
        return sorted(oid for (oid,) in then - afterwards)

    def schema_restore(self, dropped: Dropped, source: Server, id: str) -> PostgresSchemaRestore:
        return PostgresSchemaRestore(dropped, source, self._old, self._new, self._live)

    def add_related(
        self,
        script: Additions,
        chosen: Collection[TableName],
        changes: Sequence[Change],
        batches: Callable[[TableName], Iterable[Batch]],
    ) -> Iterator[str]:
        old, live, absent = self._old, self._live, set[int]()
        self._suspend_unvalidated(script, [each.live for each in changes if each.live])
        for change in changes:
            script.notices += old.inexact_values(change.old)
            referring = large_objects.referring_columns(old, change.name)
            positions = [at for at, name in enumerate(change.old.names) if name in referring]
            for batch in batches(change.name) if positions else ():
                values = (row[at] for _, (copies, _), (row, _) in batch if copies for at in positions)
                absent.update(large_objects.absent(live, values))
        oids = large_objects.existing(old, absent)
        if oids:
            script.restored.append(f"{counted(len(oids), 'large object')} that the rows refer to")
        refilled = {each.name for each in changes if each.deleted or each.lost}
        for before, current in sequences.rewound(old, self._new, live, chosen, refilled):
            script.restored.append(f"the position of the sequence {before.name}")
            script.after_rows.append(sequences.advance(before, current))
        return large_objects.recreate(old, live, oids)

    def _suspend_unvalidated(self, script: Additions, tables: Sequence[Table]) -> None:
        found = unvalidated.obstacles(self._old, self._live, (it.name for each in tables for it in each.tree))
        for each in found:
            message = quote_text(f"the constraint {each.name} of {each.owner} has changed since")
            differs = f"pg_get_constraintdef({each.oid}) IS DISTINCT FROM {quote_text(each.definition)}"
            first = script.before_staging if each.is_of_domain else script.before_rows
            first[:0] = [OWN_SETTINGS, self.refuse(f"SELECT {message} WHERE {differs}"), APPLICATION_SETTINGS]
        script.before_staging += unvalidated.dropping([each for each in found if each.is_of_domain])
        script.before_rows += unvalidated.dropping([each for each in found if not each.is_of_domain])
        script.after_rows[:0] = unvalidated.adding(found)

    def literal(self, column: Column, value: Value) -> str:
        return "NULL" if value is None else quote_text(value, self._old.encoding)

    def value(self, column: Column, alias: str) -> str:
        return f"{alias}.{quote_name(column.name)}"

    def equals(self, column: Column, indexed: str, value: str) -> str:
        schema = self._operator_schemas.get(re.sub(r"\([^()]*\)$", "", column.type))
        return f"{indexed} OPERATOR({schema}.=) {value}" if schema else f"{indexed} = {value}"

    def same(self, columns: Sequence[Column], alias: str, other: str) -> str:
        """The first test is the fast one. The second accepts what text does not reproduce, such as a NaN's sign."""
        one, two = (f"ROW({', '.join(self.value(it, each) for it in columns)})" for each in (alias, other))
        return f"(record_image_eq({one}, {two}) OR {one}::text = {two}::text)"

    def is_null(self, expression: str) -> str:
        return f"(num_nulls({expression}) = 1)"  # IS NULL also holds for a composite value of NULLs

    def checksum(self, table: Table) -> str:
        return hash_of(table, table.names)

    def temporary(self, table: Table, name: str) -> str:
        return f"pg_temp.{name}"

    def create(self, name: str, own: str, table: Table, columns: Sequence[Column]) -> str:
        parts = [own.format(number="bigint"), *(f"{quote_name(each.name)} {each.type}" for each in columns)]
        return f"CREATE TEMPORARY TABLE {name} ({', '.join(parts)}) ON COMMIT DROP"

    def analyze(self, *names: str) -> list[str]:
        return [f"ANALYZE {', '.join(names)}"]

    def insert(self, table: str, columns: Sequence[str], query: str) -> str:
        listed = f" ({', '.join(map(quote_name, columns))})" if columns else ""
        return f"INSERT INTO {table}{listed} OVERRIDING SYSTEM VALUE {query}"

    def update(self, alias: str, values: Mapping[str, str], join: Join) -> str:
        assignments = ", ".join(f"{quote_name(name)} = {value}" for name, value in values.items())
        return f"UPDATE {join.sources[alias]} {alias} SET {assignments}{_others('FROM', alias, join)}"

    def delete(self, alias: str, join: Join) -> str:
        return f"DELETE FROM {join.sources[alias]} {alias}{_others('USING', alias, join)}"

    def refuse(self, query: str) -> str:
        return _block(f"FOR problem IN {query}\n  LOOP RAISE USING MESSAGE = problem; END LOOP")

    def opening(self, changes: Sequence[Change]) -> list[str]:
        # A printed script runs in the user's session.
        timeouts = known_to(self._major, {**TIMEOUTS, "lock_timeout": "'10s'"})
        return [
            "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE",
            "; ".join(f"SET LOCAL {name} = {value}" for name, value in timeouts.items()),
            f"{OWN_SETTINGS}; {_PLANNING}; SET LOCAL session_replication_role = replica",
        ]

    def locking(self, changes: Sequence[Change], others: Sequence[Table]) -> list[str]:
        tables = [each.live for each in changes if each.live]
        widened = {each.name for each in changes if each.live and each.result.names != each.live.names}
        locks = [
            f"LOCK TABLE {relation(each)} IN {'ACCESS ' * (each.name in widened)}EXCLUSIVE MODE"
            for each in (*tables, *others)
        ]
        unchanged = (
            f"SELECT {quote_text(f'the columns of {each.name} have changed since')}"
            f" {_COLUMN_NUMBERS.format(regclass(each.name))} HAVING count(*) <> {len(each.columns)}"
            for each in tables
        )
        return [_block(_LOCKING.format("; ".join(locks))), *map(self.refuse, unchanged)] if locks else []

    def delimited(self, statement: str) -> str:
        return f"{statement};\n"


def _others(keyword: str, alias: str, join: Join) -> str:
    others = ", ".join(f"{name} {each}" for each, name in join.sources.items() if each != alias)
    return (f"\n  {keyword} {others}" if others else "") + f"\n  WHERE {join.condition}"
