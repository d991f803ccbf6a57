"""Reads from PostgreSQL's catalogs what belongs to a table, what depends on it, and what it needs.

The lists come from `pg_depend`, so they also contain kinds of objects that this module does not know.
"""

from typing import Any, Final

import psycopg

from cluster.engines.table_name import TableName
from operations.postgres.literals import quote_text
from operations.postgres.table_reader import quote_name

_TREE: Final = """
WITH RECURSIVE tree (oid) AS (
    SELECT {table}::regclass::oid
    UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid
    JOIN pg_class c ON c.oid = inhrelid WHERE relpersistence <> 't'
), own (class, object, part) AS (
    SELECT 'pg_class'::regclass::oid, oid, 0 FROM tree
    UNION SELECT classid, objid, objsubid FROM own JOIN pg_depend ON (refclassid, refobjid) = (class, object)
    WHERE deptype <> 'n'
), dependent (class, object, part) AS (
    TABLE own
    UNION SELECT found.* FROM dependent, LATERAL (
        SELECT classid, objid, objsubid FROM pg_depend
        WHERE (refclassid, refobjid) = (class, object) AND part IN (0, refobjsubid)
        UNION SELECT refclassid, refobjid, refobjsubid FROM pg_depend
        WHERE (classid, objid) = (class, object) AND deptype = 'i' AND classid = 'pg_rewrite'::regclass
    ) found
)
"""
_DESCRIBED: Final = """
SELECT pg_describe_object(class, object, part) FROM {}
WHERE NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, objsubid) = (class, object, part) AND deptype IN ('i', 'P')
        AND refobjid <> objid)
    AND NOT EXISTS (SELECT FROM pg_class WHERE (tableoid, oid) = (class, object) AND relnamespace = 'pg_toast'::regnamespace)
"""
_SUBSCRIBED: Final = """
UNION SELECT format('membership of %s in the subscription %I', srrelid::regclass, subname)
FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid WHERE srrelid IN (TABLE tree)
"""
_NEEDED: Final = """
SELECT DISTINCT pg_describe_object(needed.*), (pg_identify_object_as_address(needed.*)).* FROM (
    SELECT refclassid, refobjid, 0 FROM own JOIN pg_depend ON (classid, objid) = (class, object) WHERE deptype = 'n'
    UNION SELECT refclassid, refobjid, 0 FROM own JOIN pg_shdepend ON (classid, objid) = (class, object)
    WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    EXCEPT TABLE own
    EXCEPT SELECT 'pg_class'::regclass::oid, indexrelid, 0 FROM pg_index
) needed (class, object, part) ORDER BY 1
""".replace("needed.*", "needed.class, needed.object, needed.part")


def with_descendants(name: TableName, query: str) -> str:
    """Let the query read `tree`, which has the OIDs of the table, its partitions and the tables that inherit from it.

    `own` has the objects that a DROP TABLE of them removes, and `dependent` those that CASCADE removes.
    """
    return _TREE.format(table=quote_text(quote_name(*name))) + query


def objects_of(connection: psycopg.Connection[Any], table: TableName, *, with_dependents: bool) -> set[str]:
    """Describe the table's objects, without the internal ones."""
    query = _DESCRIBED.format("dependent") + _SUBSCRIBED if with_dependents else _DESCRIBED.format("own")
    return {each for (each,) in connection.execute(with_descendants(table, query))}


def missing_prerequisites(
    clone: psycopg.Connection[Any], live: psycopg.Connection[Any], table: TableName
) -> list[str]:
    """Describe the objects and roles that the clone's table needs, and that the cluster lacks."""
    missing = []
    for description, *address in clone.execute(with_descendants(table, _NEEDED)).fetchall():
        try:
            live.execute("SELECT pg_get_object_address(%s, %s::text[], %s::text[])", address)
        except psycopg.ProgrammingError:
            missing.append(description)
    return missing
