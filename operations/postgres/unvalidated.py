"""Lets restored PostgreSQL rows pass NOT VALID constraints.

Such a constraint tolerates the rows that are older than itself, but refuses to have them written again. So the
transaction that restores them drops the constraint, and then adds it as it was.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

import psycopg

from cluster.engines.table_name import TableName
from operations.postgres.literals import quote_text
from operations.postgres.table_reader import PostgresReader, quote_name

_OF_TABLES: Final = """
SELECT c.oid, conrelid::regclass::text, coalesce(pg_get_expr(conbin, conrelid), quote_ident(attname) || ' IS NOT NULL')
FROM pg_constraint c LEFT JOIN pg_attribute ON (attrelid, attnum) = (conrelid, conkey[1])
WHERE contype IN ('c', 'n') AND NOT convalidated AND to_jsonb(c) -> 'conenforced' IS DISTINCT FROM 'false'
    AND conrelid = ANY ({tables})
"""
_OF_DOMAINS: Final = """
WITH RECURSIVE used (type) AS (
    SELECT atttypid FROM pg_attribute WHERE attrelid = ANY ({tables})
    UNION SELECT unnest(ARRAY[typbasetype, typelem] || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid))
    FROM used JOIN pg_type ON oid = type
)
SELECT oid FROM pg_constraint WHERE contypid IN (TABLE used) AND contypid <> 0 AND NOT convalidated
"""
_WITH_INHERITED: Final = """
WITH RECURSIVE edges (parent, child) AS (
    SELECT p.oid, c.oid FROM pg_inherits JOIN pg_constraint p ON p.conrelid = inhparent
    JOIN pg_constraint c ON (c.conrelid, c.conname) = (inhrelid, p.conname) WHERE c.coninhcount > 0
), related (id) AS (
    SELECT unnest(ARRAY{oids}::oid[])
    UNION SELECT CASE id WHEN parent THEN child ELSE parent END FROM related JOIN edges ON id IN (parent, child)
), levels (id, depth) AS (
    SELECT id, 0 FROM related UNION SELECT child, depth + 1 FROM levels JOIN edges ON parent = id
)
SELECT oid, contypid <> 0, CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE contypid::regtype::text END,
    quote_ident(conname), pg_get_constraintdef(oid), conislocal, convalidated, obj_description(oid, 'pg_constraint')
FROM pg_constraint JOIN (SELECT id, max(depth) FROM levels GROUP BY 1) found (oid, depth) USING (oid) ORDER BY depth, oid
"""
"""An inherited constraint can be dropped only together with its parent's. Parents come first."""


class Constraint(NamedTuple):
    """A constraint of a table or a domain. The names are quoted."""

    oid: int
    is_of_domain: bool
    owner: str
    name: str
    definition: str
    is_local: bool
    is_validated: bool
    comment: str | None

    @property
    def alter(self) -> str:
        return f"ALTER {'DOMAIN' if self.is_of_domain else 'TABLE'} {self.owner}"


def obstacles(old: PostgresReader, live: PostgresReader, tables: Iterable[TableName]) -> list[Constraint]:
    """Return the live constraints that may refuse old rows of these tables and partitions."""
    listed = f"ARRAY[{', '.join(quote_text(quote_name(*each)) for each in tables)}]::regclass[]"
    oids = [oid for oid, *check in live.query(_OF_TABLES.format(tables=listed)) if _may_fail(old, *check)]
    oids += [oid for (oid,) in live.query(_OF_DOMAINS.format(tables=listed))]
    return list(map(Constraint._make, live.query(_WITH_INHERITED.format(oids=oids)))) if oids else []


def _may_fail(old: PostgresReader, table: str, condition: str) -> bool:
    """Dropping a table's constraint blocks its readers, so that is done only if an old row needs it."""
    try:
        with old.connection.transaction():
            return bool(old.query(f"SELECT FROM {table} WHERE NOT ({condition}) LIMIT 1"))
    except (psycopg.ProgrammingError, psycopg.DataError, psycopg.InternalError):
        return True


def dropping(constraints: list[Constraint]) -> list[str]:
    return [f"{each.alter} DROP CONSTRAINT {each.name}" for each in constraints if each.is_local]


def adding(constraints: list[Constraint]) -> list[str]:
    return [
        *(
            f"{it.alter} ADD CONSTRAINT {it.name} {it.definition}"
            for it in reversed(constraints)
            if it.is_local
        ),
        *(f"{it.alter} VALIDATE CONSTRAINT {it.name}" for it in constraints if it.is_validated),
        *(
            f"COMMENT ON CONSTRAINT {it.name} ON {'DOMAIN ' * it.is_of_domain}{it.owner} IS {quote_text(it.comment)}"
            for it in constraints
            if it.comment
        ),
    ]
