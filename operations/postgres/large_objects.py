"""Brings back the deleted large objects that restored PostgreSQL rows refer to."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from cluster.engines.table_name import TableName
from operations.comparison.tables import Value
from operations.postgres.table_reader import PostgresReader

_CHUNK_BYTES: Final = 512 << 10

_CHUNKS: Final = f"""
SELECT DISTINCT pageno * (current_setting('block_size')::bigint / 4) / {_CHUNK_BYTES} * {_CHUNK_BYTES}
FROM pg_largeobject WHERE loid = {{}} ORDER BY 1
"""
_DEFAULT_GRANTEES: Final = """
SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
FROM pg_default_acl, aclexplode(defaclacl) WHERE defaclobjtype = 'L' AND grantee <> defaclrole
"""
_PROPERTIES: Final = """
WITH it AS (SELECT *, obj_description(oid, 'pg_largeobject') AS comment FROM pg_largeobject_metadata WHERE oid = {})
SELECT -2, format('ALTER LARGE OBJECT %s OWNER TO %s', oid, lomowner::regrole) FROM it
UNION ALL SELECT -1, format('COMMENT ON LARGE OBJECT %s IS %L', oid, comment) FROM it WHERE comment IS NOT NULL
UNION ALL SELECT 0, format('REVOKE ALL ON LARGE OBJECT %s FROM %s', oid, lomowner::regrole) FROM it WHERE lomacl IS NOT NULL
UNION ALL SELECT ordinality, format(
    'SET LOCAL ROLE %s; GRANT %s ON LARGE OBJECT %s TO %s%s; RESET ROLE', grantor::regrole, privilege_type, oid,
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END
) FROM it, aclexplode(lomacl) WITH ORDINALITY
ORDER BY 1
"""


def referring_columns(reader: PostgresReader, table: TableName) -> list[str]:
    """Return the columns that may hold the OIDs of large objects."""
    return list(reader.columns_based_on(table, ["oid"]))


def absent(live: PostgresReader, values: Iterable[Value]) -> list[int]:
    """Return the OIDs in these values that name no large object of the cluster."""
    oids = ",".join({oid for each in values for oid in re.findall(r"[0-9]+", each or "")})
    query = f"SELECT it FROM unnest('{{{oids}}}'::oid[]) it"
    lacking = "WHERE NOT EXISTS (SELECT FROM pg_largeobject_metadata WHERE oid = it)"
    return [oid for (oid,) in live.query(f"{query} {lacking}")] if oids else []


def existing(old: PostgresReader, oids: Iterable[int]) -> list[int]:
    listed = ",".join(map(str, oids))
    query = f"SELECT oid FROM pg_largeobject_metadata WHERE oid = ANY ('{{{listed}}}') ORDER BY 1"
    return [oid for (oid,) in old.query(query)]


def recreate(old: PostgresReader, live: PostgresReader, oids: Iterable[int]) -> Iterator[str]:
    """Yield the statements that create these large objects with their old content, owner and privileges."""
    grantees = ", ".join(name for (name,) in live.query(_DEFAULT_GRANTEES))
    for oid in oids:
        yield f"SELECT lo_create({oid})"
        if grantees:
            yield f"REVOKE ALL ON LARGE OBJECT {oid} FROM {grantees}"
        for (offset,) in old.query(_CHUNKS.format(oid)):
            [(data,)] = old.query(f"SELECT lo_get({oid}, {offset}, {_CHUNK_BYTES})")
            yield f"SELECT lo_put({oid}, {offset}, '\\x{data.hex()}')"
        yield ";\n".join(statement for _, statement in old.query(_PROPERTIES.format(oid)))
