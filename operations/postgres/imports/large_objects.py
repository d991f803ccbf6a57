"""Copies the large objects of a PostgreSQL import at the cut-over, with their owners, privileges and comments."""

from collections.abc import Iterator
from heapq import merge
from itertools import count, groupby
from typing import Any, Final

from psycopg.sql import SQL, Identifier

from operations.postgres.extensions import Session
from operations.postgres.imports.roles import grant
from volume.limits import MIB

_HASH: Final = f"""
WITH RECURSIVE chunks(start, hash, is_last) AS (
  SELECT 0::bigint, ''::bytea, false
  UNION ALL SELECT start + {MIB}, sha256(hash || data), length(data) < {MIB}
    FROM (SELECT start, hash, lo_get(oid, start, {MIB}) AS data FROM chunks WHERE NOT is_last OFFSET 0) AS chunk)
SELECT hash FROM chunks WHERE is_last
"""
"""Hashes an object in chunks. Reading it whole needs as much memory, and fails from 1 GB on."""

_STATES: Final = f"""
SELECT oid, ({_HASH}), pg_get_userbyid(lomowner), obj_description(oid, 'pg_largeobject'),
       ARRAY(SELECT each::text FROM unnest(coalesce(lomacl, acldefault('L', lomowner))) AS each ORDER BY 1)
  FROM pg_largeobject_metadata
"""


def large_objects_checksum(session: Session) -> object:
    return session.execute(
        f"SELECT count(*), sum(hashtextextended(it::text, 0)) FROM ({_STATES}) AS it"
    ).fetchall()


def copy_large_objects(source: Session, target: Session) -> bool:
    """Replace the large objects that differ, and return whether all are then equal. Both sessions must be in a
    transaction."""
    expected = large_objects_checksum(source)
    if expected == large_objects_checksum(target):
        return True
    for oid, group in groupby(merge(_states(source, True), _states(target, False)), lambda it: it[0]):
        states = {is_source: state for _, is_source, state in group}
        if states.get(True) != states.get(False):
            if False in states:
                target.execute("SELECT lo_unlink(%s::oid)", [oid])
            if True in states:
                _create(source, target, oid, *states[True][1:3])
    return expected == large_objects_checksum(target)


def _states(session: Session, is_source: bool) -> Iterator[tuple[int, bool, list[Any]]]:
    with session.cursor("large_objects") as cursor:
        for oid, *state in cursor.execute(f"{_STATES} ORDER BY oid"):
            yield oid, is_source, state


def _create(source: Session, target: Session, oid: int, owner: str, comment: str | None) -> None:
    target.execute("SELECT lo_create(%s::oid)", [oid])
    for offset in count(0, MIB):
        ((chunk,),) = source.execute(
            "SELECT lo_get(%s::oid, %s::bigint, %s::int)", [oid, offset, MIB], binary=True
        )
        target.execute("SELECT lo_put(%s::oid, %s::bigint, %s)", [oid, offset, chunk])
        if len(chunk) < MIB:
            break
    describe = SQL("ALTER LARGE OBJECT {0} OWNER TO {1}; COMMENT ON LARGE OBJECT {0} IS {2}")
    target.execute(describe.format(oid, Identifier(owner), comment))
    grant(
        source,
        target,
        f"SELECT 'LARGE OBJECT ' || oid, lomowner, lomacl FROM pg_largeobject_metadata WHERE oid = {oid:d}",
    )
