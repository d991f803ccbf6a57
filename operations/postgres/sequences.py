"""Finds the PostgreSQL sequences that would repeat the values of restored rows, and advances them.

In a temporary clone, a sequence is up to 32 values ahead, as after a crash. So the clone's position is always a safe
target, but a lower position in the cluster does not prove that somebody has rewound the sequence.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from cluster.engines.table_name import TableName
from operations.postgres.literals import quote_text
from operations.postgres.table_reader import PostgresReader, quote_name

_AHEAD_MAX: Final = 32
_SEQUENCES_PER_QUERY: Final = 200

_SEQUENCES: Final = """
SELECT seqrelid::regclass::text, relfilenode, seqstart, seqincrement, seqmin, seqmax, seqcycle
FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid WHERE relpersistence = 'p' ORDER BY 1
"""
_COLUMNS: Final = """
SELECT seqrelid::regclass::text, nspname, relname, attname, CASE (
    SELECT typoutput::text FROM pg_type WHERE oid = atttypid
) WHEN 'int2out' THEN 15 WHEN 'int4out' THEN 31 WHEN 'int8out' THEN 63 WHEN 'numeric_out' THEN 63 ELSE 0 END
FROM (
    SELECT objid, refobjid, refobjsubid FROM pg_depend
    WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i')
    UNION SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid
    WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass
) used (sequence, relation, number)
JOIN pg_sequence ON seqrelid = sequence JOIN pg_attribute ON attrelid = relation AND attnum = number
JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace WHERE NOT relispartition
"""


class Sequence(NamedTuple):
    """A sequence's definition and position."""

    name: str
    """Its quoted and qualified name."""
    file: int
    """Its file number, which RESTART changes."""
    start: int
    increment: int
    lowest: int
    highest: int
    cycles: bool
    last: int
    is_called: bool

    @property
    def next(self) -> int:
        return self.last + self.increment * self.is_called

    def is_behind(self, other: "Sequence", by: int = 0) -> bool:
        """Return True if more than `by` values lie between the two positions."""
        return self.increment * other.increment > 0 and (other.next - self.next) / self.increment > by


class _Column(NamedTuple):
    """A column that owns a sequence, or whose default uses it."""

    table: TableName
    name: str
    bits: int
    """The size of its positive numbers, or 0 if it has no numbers."""


def sequences(reader: PostgresReader) -> dict[str, Sequence]:
    """Return the sequences that have a history, by name."""
    definitions, found = reader.query(_SEQUENCES), {}
    for start in range(0, len(definitions), _SEQUENCES_PER_QUERY):
        batch = definitions[start : start + _SEQUENCES_PER_QUERY]
        reads = (f"SELECT {at}, last_value, is_called FROM {each[0]}" for at, each in enumerate(batch))
        for at, *position in reader.query(" UNION ALL ".join(reads)):
            found[batch[at][0]] = Sequence(*batch[at], *position)
    return found


def columns_by_sequence(reader: PostgresReader) -> dict[str, list[_Column]]:
    found: dict[str, list[_Column]] = {}
    for sequence, schema, table, *column in reader.query(_COLUMNS):
        found.setdefault(sequence, []).append(_Column(TableName(schema, table), *column))
    return found


def past_keys(old: PostgresReader, tables: Collection[TableName]) -> dict[str, Sequence]:
    """Return the sequences, each moved past the values that these tables have in its columns.

    The old state may have a sequence rewound already, because setval takes effect before its transaction commits. A
    value in the second half of the range is a marker, such as 2147483647, which would exhaust the sequence.
    """
    found = sequences(old)
    for name, columns in columns_by_sequence(old).items():
        for column in (it for it in columns if it.table in tables and it.bits and name in found):
            it, quoted, limit = found[name], quote_name(column.name), 2**column.bits
            end = min(it.highest, limit) if it.increment > 0 else max(it.lowest, -limit)
            sign, middle = (1 if it.increment > 0 else -1), (it.start + end) // 2
            [(key,)] = old.query(
                f"SELECT {'max' if sign > 0 else 'min'}({quoted}) FROM {quote_name(*column.table)}"
                f" WHERE {quoted} {'<=' if sign > 0 else '>='} {middle}"
            )
            if key is not None and not it.cycles and (int(key) - it.next) * sign >= 0:
                steps = (int(key) - it.next) // it.increment
                found[name] = it._replace(last=it.next + steps * it.increment, is_called=True)
    return found


def rewound(
    old: PostgresReader,
    new: PostgresReader | None,
    live: PostgresReader,
    chosen: Collection[TableName],
    restored: Collection[TableName],
) -> Iterator[tuple[Sequence, Sequence]]:
    """Yield the old and the live state of each sequence that was rewound between `old` and `new`, and is still behind.

    Without `new`, the span ends now. A sequence is left out if only other tables than the chosen ones use it.
    """
    then, now = past_keys(old, restored), sequences(live)
    afterwards = sequences(new) if new else now
    columns = columns_by_sequence(old)
    for name, before in then.items():
        used_by, current = columns.get(name, []), now.get(name)
        if not current or not current.is_behind(before):
            continue
        if used_by and not any(each.table in chosen for each in used_by):
            continue
        after = afterwards.get(name)
        if (
            not after
            or after.file != before.file
            or (
                not current.cycles
                and (
                    after.is_behind(before, by=0 if new else _AHEAD_MAX)
                    or any(
                        _would_repeat(old, each, before, current)
                        for each in used_by
                        if each.table in restored
                    )
                )
            )
        ):
            yield before, current


def _would_repeat(old: PostgresReader, column: _Column, before: Sequence, current: Sequence) -> bool:
    low, high = sorted((current.next, before.next - (1 if before.increment > 0 else -1)))
    query = (
        f"SELECT FROM {quote_name(*column.table)} WHERE {quote_name(column.name)} BETWEEN {low} AND {high}"
    )
    return bool(column.bits) and bool(old.query(f"{query} LIMIT 1"))


def advance(before: Sequence, current: Sequence) -> str:
    """Return statements that move a sequence to its old position, unless it has passed that position meanwhile."""
    name, step = current.name, current.increment
    last = min(max(before.last, current.lowest), current.highest)
    # ALTER SEQUENCE blocks nextval, and gives the sequence a new file. A rollback therefore also undoes setval.
    return (
        f"ALTER SEQUENCE {name} INCREMENT BY {step};\n"
        f"SELECT setval({quote_text(name)}, {last}, {before.is_called}) FROM {name}"
        f" WHERE last_value::numeric + {step} * is_called::int {'<' if step > 0 else '>'} {before.next}"
    )
