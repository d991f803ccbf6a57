"""The PostgreSQL implementation of `Inspector` (operations/history/undo/check.py). It reads the system catalogs."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from cluster.engines.table_name import TableName
from operations.history.undo.check import Definition, ForeignKey, KeyEnd
from operations.history.undo.stage import NEW, NOW, Stage
from operations.postgres.literals import quote_text
from operations.postgres.table_reader import PostgresReader, quote_name, regclass, with_partitions

_PLAIN: Final = r"regexp_replace({}, '::[a-z ]+(\[\])?|[() ]', '', 'g')"
"""An expression gets other casts and parentheses when its own text is parsed again."""
_RIGHTS: Final = """(SELECT array_agg(DISTINCT concat_ws(' ', grantee::regrole, privilege_type, is_grantable)) FROM aclexplode({}))"""

_COLUMN: Final = f"""concat_ws(' ',
    format_type(a.atttypid, a.atttypmod), a.attcollation::regcollation, a.attgenerated,
    (SELECT {_PLAIN.format("pg_get_expr(adbin, adrelid)")} FROM pg_attrdef WHERE (adrelid, adnum) = (a.attrelid, a.attnum))
)"""
_OBJECT: Final = f"""CASE classid
    WHEN 'pg_class'::regclass THEN (SELECT concat_ws(' ',
        relkind, relpersistence, reloptions, relrowsecurity, relforcerowsecurity, relreplident, pg_get_partkeydef(oid),
        pg_get_expr(relpartbound, oid), {_PLAIN.format("pg_get_indexdef(oid)")},
        (SELECT array_agg(inhparent::regclass ORDER BY inhseqno) FROM pg_inherits WHERE inhrelid = objid),
        (SELECT (seqtypid::regtype, seqincrement, seqmin, seqmax, seqcycle) FROM pg_sequence WHERE seqrelid = objid),
        CASE WHEN relkind NOT IN ('i', 'I') THEN
            {_RIGHTS.format("coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::" + '"char"' + ", relowner))")} END
    ) FROM pg_class WHERE oid = objid)
    WHEN 'pg_constraint'::regclass THEN {_PLAIN.format("pg_get_constraintdef(objid)")}
    WHEN 'pg_trigger'::regclass THEN (SELECT {_PLAIN.format("pg_get_triggerdef(oid)")} || tgenabled::text FROM pg_trigger WHERE oid = objid)
    WHEN 'pg_policy'::regclass THEN (SELECT concat_ws(' ', polcmd, polpermissive,
        (SELECT array_agg(role::regrole::text ORDER BY role) FROM unnest(polroles) role),
        {_PLAIN.format("concat(pg_get_expr(polqual, polrelid), '/', pg_get_expr(polwithcheck, polrelid))")}
    ) FROM pg_policy WHERE oid = objid)
    WHEN 'pg_proc'::regclass THEN (SELECT concat_ws(' ', prosrc, prosecdef, proconfig, proowner::regrole) FROM pg_proc WHERE oid = objid)
    WHEN 'pg_type'::regclass THEN (SELECT concat_ws(' ', typtype, format_type(typbasetype, typtypmod), typnotnull,
        (SELECT array_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = objid)) FROM pg_type WHERE oid = objid)
    ELSE '' END"""
_CATALOG: Final = f"""
SELECT 'the ' || regexp_replace(it.type, '^table (.)', '\\1') || ' ' || it.identity AS name,
    coalesce((SELECT oid FROM pg_class WHERE (tableoid, oid) = (classid, objid) AND relkind IN ('r', 'p')), owner) AS owner,
    parts, {_OBJECT} AS definition
FROM (
    SELECT classid, objid, min(c.oid::bigint)::oid AS owner, array_remove(array_agg(attname::text), NULL) AS parts
    FROM (SELECT classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype FROM pg_depend
        UNION ALL SELECT tableoid, oid, 0, 0, 0, 0, 'n' FROM pg_namespace) d
    LEFT JOIN pg_class c ON (c.tableoid, c.oid) = (refclassid, refobjid) AND deptype IN ('a', 'i') AND relkind IN ('r', 'p')
    LEFT JOIN pg_attribute ON (attrelid, attnum) = (c.oid, refobjsubid)
    WHERE objid >= 16384 AND objsubid = 0 GROUP BY 1, 2
    HAVING NOT bool_or(deptype IN ('i', 'e')) OR objid IN (SELECT seqrelid FROM pg_sequence)
) objects, pg_identify_object(classid, objid, 0) it
WHERE it.identity !~ '^pg_(toast|temp)' AND (classid, objid) NOT IN (
    SELECT 'pg_class'::regclass::oid, indexrelid FROM pg_index WHERE NOT indisvalid
    UNION ALL SELECT c.tableoid, c.oid FROM pg_constraint c LEFT JOIN (SELECT indexrelid, indisvalid FROM pg_index) i ON indexrelid = conindid
    WHERE contype = 'n' OR contype = 'f' AND conparentid <> 0 OR NOT indisvalid
)
UNION ALL
SELECT format('the %s %I of %s', kind, attname, attrelid::regclass), attrelid, ARRAY[attname::text],
    CASE kind WHEN 'column' THEN concat_ws(' ', {_COLUMN}, attstorage, {_RIGHTS.format("attacl")}, col_description(attrelid, attnum),
        CASE WHEN NOT relispartition THEN attidentity END) ELSE '' END
FROM pg_attribute a JOIN pg_class c ON c.oid = attrelid, unnest('{{column, NOT NULL constraint of}}'::text[]) kind
WHERE attrelid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND attnum > 0 AND NOT attisdropped
    AND (kind = 'column' OR attnotnull)
"""
"""An invalid index counts as missing."""
_HASH: Final = 'hashtextextended(definition COLLATE "C", 0)::text'
_DEFINITIONS: Final = f"""
SELECT name, nspname, relname, parts, {_HASH} FROM ({_CATALOG}) objects
LEFT JOIN pg_class c ON c.oid = owner LEFT JOIN pg_namespace n ON n.oid = relnamespace
"""
_TYPES: Final = """
WITH RECURSIVE used (type) AS (
    SELECT to_regtype(name)::oid FROM unnest(ARRAY[{types}]::text[]) name
    UNION SELECT unnest(
        ARRAY[typbasetype, typelem] || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0)
        || ARRAY(SELECT rngsubtype FROM pg_range WHERE type IN (rngtypid, rngmultitypid))
    ) FROM used JOIN pg_type ON oid = type
)
SELECT 'label ' || oid, 'the type ' || enumtypid::regtype, enumlabel::text FROM pg_enum WHERE enumtypid IN (TABLE used)
UNION ALL
SELECT oid::regtype::text, 'the type ' || oid::regtype, concat(typtype, typbasetype::regtype, ARRAY(
    SELECT (attname, atttypid::regtype) FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped ORDER BY attnum
)) FROM pg_type WHERE oid IN (TABLE used) AND oid >= 16384
UNION ALL
SELECT 'relation ' || oid, 'the name of ' || oid::regclass, oid::regclass::text FROM pg_class
WHERE oid >= 16384 AND 'regclass'::regtype IN (TABLE used) AND relkind <> 't'
UNION ALL
SELECT 'type ' || oid, 'the name of ' || oid::regtype, oid::regtype::text FROM pg_type
WHERE oid >= 16384 AND 'regtype'::regtype IN (TABLE used)
"""

_KEY_END: Final = """(
    SELECT ARRAY[n.nspname::text, root.relname::text, (CASE relation.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END), s.nspname::text, relation.relname::text]
        || (SELECT array_agg(attname::text ORDER BY position) FROM unnest({columns}) WITH ORDINALITY k (number, position)
            JOIN pg_attribute ON attrelid = relation.oid AND attnum = k.number)
    FROM pg_class relation JOIN pg_namespace s ON s.oid = relation.relnamespace
    JOIN pg_class root ON root.oid = coalesce(pg_partition_root(relation.oid), relation.oid)
    JOIN pg_namespace n ON n.oid = root.relnamespace WHERE relation.oid = {table}
)"""
_FOREIGN_KEYS: Final = f"""
SELECT conname, convalidated, confmatchtype = 'f',
    {_KEY_END.format(table="conrelid", columns="conkey")}, {_KEY_END.format(table="confrelid", columns="confkey")}
FROM pg_constraint c WHERE contype = 'f' AND conparentid = 0 AND to_jsonb(c) -> 'conenforced' IS DISTINCT FROM 'false'
ORDER BY 1
"""

# The following queries read `tree`: a table and its partitions.
_DEFERRABLE_KEYS: Final = """
SELECT conname, (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END FROM pg_class WHERE oid = conrelid) || conrelid::regclass,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey)),
    pg_get_constraintdef(oid) LIKE 'UNIQUE NULLS NOT DISTINCT%'
FROM pg_constraint WHERE conrelid IN (TABLE tree) AND contype IN ('p', 'u') AND condeferrable AND conparentid = 0
"""
_UNVALIDATED_CHECKS: Final = """
SELECT conname, conrelid::regclass::text, pg_get_expr(conbin, conrelid) FROM pg_constraint c
WHERE conrelid IN (TABLE tree) AND contype = 'c' AND NOT convalidated AND to_jsonb(c) -> 'conenforced' IS DISTINCT FROM 'false'
"""
_COUNTERS: Final = """
SELECT attname, seqrelid::regclass::text, seqincrement, div(seqstart + CASE WHEN seqincrement > 0
    THEN least(seqmax, limits.highest) ELSE greatest(seqmin, -limits.highest) END, 2) - sign(seqincrement)::int
FROM pg_attribute a JOIN pg_type t ON t.oid = atttypid, pg_sequence JOIN pg_class s ON s.oid = seqrelid,
    LATERAL (SELECT 2::numeric ^ (8 * CASE WHEN attlen > 0 THEN attlen ELSE 8 END - 1)) limits (highest)
WHERE attrelid = {} AND typoutput::text ~ '^(int[248]out|numeric_out)$' AND NOT seqcycle AND relpersistence = 'p' AND seqrelid IN (
    SELECT objid FROM pg_depend WHERE (classid, refobjid, refobjsubid) = (s.tableoid, attrelid, attnum)
    UNION SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid)
    WHERE (adrelid, adnum) = (attrelid, attnum)
)
"""
"""The last field ends the first half of a sequence's range. Keys beyond it are markers."""
_LATER_CHILDREN: Final = f"""
WITH RECURSIVE family (child, parent) AS (
    SELECT {{table}}::oid, 0::oid UNION SELECT inhrelid, inhparent FROM pg_inherits JOIN family ON inhparent = child
), shapes AS (
    SELECT attrelid, attname, concat({_COLUMN}, attnotnull) AS shape FROM pg_attribute a
    WHERE attrelid IN (SELECT child FROM family) AND attname = ANY (ARRAY[{{columns}}]::text[])
)
SELECT format('the column %I of %s would differ from that of its parent', p.attname, child::regclass)
FROM family JOIN shapes p ON p.attrelid = parent LEFT JOIN shapes c ON (c.attrelid, c.attname) = (child, p.attname)
WHERE child::regclass::text <> ALL (ARRAY[{{known}}]::text[]) AND c.shape IS DISTINCT FROM p.shape
"""


class PostgresInspector:
    """The catalogs of the three states."""

    def __init__(self, *states: PostgresReader) -> None:
        self._states = states
        self._old, _, self._live = states

    def definitions(self, state: int) -> dict[str, Definition]:
        return {
            name: Definition(table and TableName(schema, table), frozenset(columns), hash)
            for name, schema, table, columns, hash in self._states[state].query(_DEFINITIONS)
        }

    def differing(self, expected: Mapping[str, str]) -> str:
        rows = ", ".join(f"({quote_text(name)}, '{hash}')" for name, hash in expected.items())
        return (
            f"WITH expected (name, old) AS (VALUES {rows}) SELECT name, hash FROM expected LEFT JOIN"
            f" (SELECT name, {_HASH} AS hash FROM ({_CATALOG}) objects) present USING (name) WHERE hash IS DISTINCT FROM old"
        )

    def types(self, state: int, table: TableName, columns: Collection[str]) -> dict[str, tuple[str, str]]:
        """A state that lacks the columns may still have their types, so the old state names them."""
        found = self._old.query(
            f"SELECT DISTINCT atttypid::regtype::text FROM pg_attribute WHERE attrelid = {regclass(table)}"
            f" AND attname = ANY (ARRAY[{_texts(columns)}]::text[])"
        )
        query = _TYPES.format(types=_texts(each for (each,) in found))
        return {id: (name, text) for id, name, text in self._states[state].query(query)}

    def foreign_keys(self, stages: Collection[Stage]) -> list[ForeignKey]:
        changed = {each.change.name for each in stages}
        unvalidated = {key for key, is_validated in _foreign_keys(self._old) if not is_validated}
        return [
            key._replace(excused=self._old_orphans(key)) if key in unvalidated and not is_validated else key
            for key, is_validated in _foreign_keys(self._live)
            if changed & {key.child.table, key.parent.table}
        ]

    def _old_orphans(self, key: ForeignKey) -> str:
        own, other = (
            ", ".join(f"{alias}.{quote_name(each)}" for each in end.columns)
            for alias, end in (("t", key.child), ("p", key.parent))
        )
        hash = f"hashtextextended(ROW({own})::text, 0)"
        [(hashes,)] = self._old.query(
            f"SELECT coalesce(array_agg(DISTINCT {hash}), '{{}}')::text FROM {key.child.relation} t"
            f" WHERE NOT EXISTS (SELECT FROM {key.parent.relation} p WHERE ({own}) = ({other}))"
        )
        return f"({hash} = ANY ('{hashes}'::bigint[]))"

    def searching(self, stage: Stage, checksums: str, message: str) -> list[str]:
        """EXISTS skips the scan if there is no checksum. IS TRUE rules out a join, which might repeat the scan."""
        found = (
            f"WITH wanted AS ({checksums}) SELECT {message} FROM {stage.names['t']} WHERE EXISTS (TABLE wanted)"
            f" AND ({stage.checksum(stage.key)} IN (TABLE wanted)) IS TRUE"
        )
        return [stage.sql.refuse(found)]

    def problems(self, stage: Stage) -> Iterator[str]:
        change = stage.change
        yield from self._counters(stage)
        if not change.live:
            return
        # Triggers enforce the deferrable keys, and so not during the script.
        for name, source, columns, nulls_are_equal in self._live.query(
            with_partitions(change.name, _DEFERRABLE_KEYS)
        ):
            if change.deleted or {*change.columns, *change.lost}.intersection(columns):
                listed = ", ".join(map(quote_name, columns))
                message = quote_text(
                    f"a restored row of {change.name} would be a duplicate (constraint {name})"
                )
                where = "" if nulls_are_equal else f" WHERE num_nulls({listed}) = 0"
                yield f"SELECT {message} FROM {source}{where} GROUP BY {listed} HAVING count(*) > 1"
        # NOT VALID excuses an old row, but not one that is merged with later values.
        for name, table, condition in self._live.query(with_partitions(change.name, _UNVALIDATED_CHECKS)):
            if change.updated:
                message = quote_text(f"a merged row of {change.name} would violate the constraint {name}")
                merged = stage.select(
                    "t.tableoid, t.ctid", "rlt", f"{NOW} = 1", f"NOT {stage.same(stage.kept, 't', 'l')}"
                )
                yield f"SELECT {message} FROM ONLY {table} WHERE (tableoid, ctid) IN ({merged}) AND NOT ({condition})"
        if added := [each for each in change.lost if each not in change.live.names]:
            known = self._old.query("SELECT inhrelid::regclass::text FROM pg_inherits")
            yield _LATER_CHILDREN.format(
                table=regclass(change.name), columns=_texts(added), known=_texts(each for (each,) in known)
            )
        # A domain verifies a value only when it is cast.
        for column in stage.columns(change.lost):
            if "." in column.type:
                cast = f"t.{quote_name(column.name)}::text::{column.type}"
                yield f"SELECT '' FROM {quote_name(*change.name)} t WHERE {stage.is_null(column.name, 't')} AND num_nulls({cast}) = 0"

    def _counters(self, stage: Stage) -> Iterator[str]:
        change, query = stage.change, _COUNTERS.format(regclass(stage.change.name))
        found = {
            each[0]: each for each in self._old.query(query) if not change.live or each[0] in change.lost
        }
        found |= {each[0]: each for each in self._live.query(query)} if change.live else {}
        for column, sequence, step, end in found.values():
            if column in change.old.names and (change.deleted or column in change.lost):
                message = quote_text(
                    f"the sequence {sequence} would repeat values of {change.name}. Advance it with setval"
                )
                value, (ahead, within) = (
                    f"o.{quote_name(column)}",
                    ((">=", "<=") if step > 0 else ("<=", ">=")),
                )
                next = f"(SELECT last_value::numeric + {step} * is_called::int FROM {sequence})"
                is_restored = "TRUE" if column in change.lost else f"{NEW} = 0"
                yield stage.select(
                    message, "ro", is_restored, f"{value} {ahead} {next}", f"{value} {within} {end}"
                )


def _texts(texts: Iterable[str]) -> str:
    return ", ".join(map(quote_text, texts))


def _foreign_keys(reader: PostgresReader) -> Iterator[tuple[ForeignKey, bool]]:
    for name, is_validated, is_full, *ends in reader.query(_FOREIGN_KEYS):
        child, parent = (
            KeyEnd(TableName(*it[:2]), it[2] + quote_name(*it[3:5]), tuple(it[5:])) for it in ends
        )
        yield ForeignKey(name, child, parent, is_full), is_validated
