"""Compares what pg_dump neither shows nor restores of partitions, and of tables that inherit their columns."""

from collections.abc import Iterator
from typing import Final

from operations.importing.findings import Difference
from operations.postgres.extensions import Session

_COLUMNS: Final = """
SELECT attrelid::regclass::text, quote_ident(attname), attnotnull AND NOT attislocal
  FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
 WHERE attrelid IN (SELECT inhrelid FROM pg_inherits) AND NOT relispartition AND relpersistence <> 't'
   AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_DETACHING: Final = (
    "SELECT inhrelid::regclass::text FROM pg_inherits AS it WHERE to_jsonb(it) -> 'inhdetachpending' = 'true'"
)


def inheritance_differences(source: Session, target: Session) -> Iterator[Difference]:
    """Both sessions must have the same search_path. The dumps show what only one side has."""
    theirs, ours = _columns(source), _columns(target)
    for table in sorted(theirs.keys() & ours.keys()):
        old, new = theirs[table], ours[table]
        there, here = ([name for name in side if name in old and name in new] for side in (old, new))
        if there != here:
            yield Difference(
                f"column order of {table}",
                "SELECT *, the table's row type, and INSERT and COPY without a list of columns use another order"
                f" (- source, + cluster)\n- {', '.join(there)}\n+ {', '.join(here)}",
            )
        if names := [name for name in there if old[name] != new[name]]:
            yield Difference(
                f"inherited columns of {table}", f"only one side has NOT NULL on {', '.join(names)}"
            )
    for (table,) in sorted({*source.execute(_DETACHING)} ^ {*target.execute(_DETACHING)}):
        yield Difference(
            f"partition {table}",
            "its DETACH PARTITION ... CONCURRENTLY is incomplete on one side, where its parent omits its rows:"
            " detach it on both sides",
        )


def _columns(session: Session) -> dict[str, dict[str, bool]]:
    found: dict[str, dict[str, bool]] = {}
    for table, column, is_not_null in session.execute(_COLUMNS):
        found.setdefault(table, {})[column] = is_not_null
    return found
