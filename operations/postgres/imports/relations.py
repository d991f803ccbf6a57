"""Lists the relations of a PostgreSQL database that store data, and hashes their rows as they are stored."""

import re
from collections.abc import Collection, Iterator
from itertools import compress
from typing import Final, NamedTuple

from operations.importing.findings import Handling, Item
from operations.postgres.extensions import Session

Checksum = tuple[int, int] | None
"""The number of rows and the sum of their hashes; None for a view that is not populated."""

CRON_JOBS: Final = "cron.job"

LOST_IN_TEXT: Final = (
    "values travel as text, which has no form for the sign of a NaN, or for a tsquery's redundant parentheses"
)

_FLOAT: Final = re.compile(r"(real|double precision)(\[\])?")
_OTHER_INEXACT: Final = re.compile(r"(tsquery|point|line|lseg|box|path|polygon|circle)(\[\])?")

_RELATIONS: Final = """
SELECT format('%%I.%%I', nspname, relname), relkind, relispopulated, coalesce(extname || ' ' || extversion, ''),
       coalesce(class.oid = ANY(extconfig), false),
       has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(class.oid, 'SELECT')
         AND NOT row_security_active(class.oid),
       ARRAY(SELECT ARRAY[quote_ident(attname), attgenerated::text,
                          -- The binary form of other types has OIDs, or depends on the client's encoding.
                          CASE WHEN item.oid < 10000 AND item.typsend <> 0 AND item.typname !~ '^reg'
                                AND (item.typcategory IN ('B', 'D', 'G', 'I', 'N', 'R', 'T', 'V')
                                     OR item.typname IN ('bytea', 'uuid', 'macaddr', 'macaddr8', 'pg_lsn', 'tsquery'))
                               THEN format_type(base.oid, -1) ELSE '' END]
               FROM pg_attribute JOIN pg_type AS own ON own.oid = atttypid
               JOIN pg_type AS base ON base.oid = CASE own.typtype WHEN 'd' THEN own.typbasetype ELSE own.oid END
               JOIN pg_type AS item ON item.oid = CASE WHEN base.typcategory = 'A' AND base.typelem <> 0
                                                       THEN base.typelem ELSE base.oid END
              WHERE attrelid = class.oid AND attnum > 0 AND NOT attisdropped ORDER BY attname)
  FROM pg_class AS class JOIN pg_namespace ON pg_namespace.oid = relnamespace
  LEFT JOIN pg_depend ON (classid, objid, deptype) = (class.tableoid, class.oid, 'e')
  LEFT JOIN pg_extension ON pg_extension.oid = refobjid
 WHERE relkind IN ('r', 'm', 'S') AND relpersistence <> 't' AND class.oid >= 16384
   AND (extname IS NOT NULL OR NOT %s AND nspname NOT IN ('pg_catalog', 'information_schema')) ORDER BY 1
"""


class Column(NamedTuple):
    """A column of a relation."""

    is_generated: bool
    binary_type: str
    """The built-in type in whose binary form the column is hashed; empty if its text is hashed."""


class Relation(NamedTuple):
    """A table, a partition, a materialized view or a sequence. All names are quoted."""

    name: str
    kind: str
    """Its pg_class.relkind."""
    is_populated: bool
    extension: str
    """The name and version of the extension that it belongs to, if any."""
    is_configuration: bool
    """Whether its extension declares that it holds the user's data."""
    is_readable: bool
    columns: dict[str, Column]

    def with_columns(self, names: Collection[str]) -> "Relation":
        return self._replace(columns={name: each for name, each in self.columns.items() if name in names})

    def as_text(self) -> "Relation":
        return self._replace(columns={name: it._replace(binary_type="") for name, it in self.columns.items()})

    def value_of(self, column: str) -> str:
        """Return the expression for what the cluster stores in a column. Jobs run only at the source."""
        return "false" if (self.name, column) == (CRON_JOBS, "active") else column


def relations_of(session: Session, *, of_extensions_only: bool = False) -> dict[str, Relation]:
    return {
        row[0]: Relation._make(
            (*row, {name: Column(bool(generated), type) for name, generated, type in columns})
        )
        for *row, columns in session.execute(_RELATIONS, [of_extensions_only])
    }


def checksum(session: Session, relation: Relation) -> Checksum:
    if not relation.is_populated:
        return None
    query = f"SELECT count(*), sum({_hash(relation)}) FROM ONLY {relation.name}"
    ((count, total),) = session.execute(query, prepare=False)
    return count, int(total or 0)


def column_checksums(session: Session, relation: Relation) -> dict[str, object]:
    sums = ", ".join(f"sum({_hash(relation.with_columns([name]))})" for name in relation.columns)
    (row,) = session.execute(f"SELECT {sums} FROM ONLY {relation.name}")
    return dict(zip(relation.columns, row, strict=True))


def inexact_columns(session: Session) -> Iterator[Item]:
    """Name the columns with a value that differs from what its own text stands for."""
    for relation in relations_of(session).values():
        tests = {
            name: test for name, it in relation.columns.items() if (test := _loses_bits(name, it.binary_type))
        }
        if tests and relation.is_populated and relation.is_readable:
            (row,) = session.execute(f"SELECT {', '.join(tests.values())} FROM ONLY {relation.name}")
            for name in compress(tests, row):
                advice = f"{LOST_IN_TEXT}; if they matter, copy the table with binary COPY"
                yield Item("column", f"{relation.name}.{name}", Handling.NAMED, advice)


def _loses_bits(column: str, type: str) -> str:
    """Return an aggregate that tests a column; empty if the text of its type is exact."""
    changes = f"record_send(ROW({column}::{type})) <> record_send(ROW({column}::text::{type}))"
    if found := _FLOAT.fullmatch(type):
        return f"bool_or('NaN' = {'ANY' if found[2] else ''}({column}) AND {changes})"
    return f"bool_or({changes})" if _OTHER_INEXACT.fullmatch(type) else ""


def _hash(relation: Relation) -> str:
    """The copy moves values as text, so the hash reads the binary form of every type whose text may lose bits."""
    values = [(relation.value_of(name), each.binary_type) for name, each in relation.columns.items()]
    parts = [f"{value}::{type}" for value, type in values if type]
    if texts := [value for value, type in values if not type]:
        parts.append(f"""hashtextextended(ROW({", ".join(texts)})::text COLLATE "C", 0)""")
    return f"hash_array_extended(ARRAY[record_send(ROW({', '.join(parts)}))], 0)"
