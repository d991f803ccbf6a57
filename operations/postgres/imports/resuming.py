"""Finds what a lost writer has left of a first copy from PostgreSQL, and verifies the continued copy."""

from typing import Final

from cluster.errors import Interrupted
from operations.importing.resuming import report_continuation
from operations.postgres.extensions import Session
from operations.postgres.imports.checks import tables_of
from operations.postgres.imports.large_objects import copy_large_objects
from operations.postgres.imports.programs import FirstCopy
from operations.postgres.imports.rows import RowCopy
from operations.text import some_of

_KEPT_MAX: Final = 2000
"""Each kept table is an argument of pg_dump. The smallest of any more are copied again."""


def has_large_objects(target: Session) -> bool:
    return target.execute("SELECT FROM pg_largeobject_metadata LIMIT 1").rowcount > 0


def keep_finished_tables(first: FirstCopy, target: Session, *, schema_has_large_objects: bool) -> set[str]:
    """Return the tables that need no second copy, and empty the others.

    One transaction loads a table, so it is complete if it has a row. A crash empties the unlogged ones.
    """
    tables, kept = sorted(tables_of(target), key=lambda it: -it.size_bytes), set[str]()
    for table in tables:
        has_rows = target.execute(f"SELECT FROM ONLY {table.name} LIMIT 1").rowcount
        if has_rows and first.can_exclude(table) and len(kept) < _KEPT_MAX:
            kept.add(table.name)
        elif has_rows:
            target.execute(f"TRUNCATE ONLY {table.name}")
    # Since version 17, pg_dump creates them with the rows. Each needs a lock until its transaction ends.
    while not schema_has_large_objects and has_large_objects(target):
        target.execute(
            "SELECT lo_unlink(oid) FROM (SELECT oid FROM pg_largeobject_metadata LIMIT 1000) AS it"
        )
    report_continuation(len(kept), len(tables))
    return kept


def make_exact(source: Session, target: Session, rows: RowCopy) -> None:
    """Compare all data with the snapshot, and copy again what differs. Raises Interrupted if that does not help."""
    rows.copy(list(rows.pairs))
    names = [each.name for each in rows.differences() if not each.name.startswith("binary form ")]
    require_no_differences(names if copy_large_objects(source, target) else [*names, "large objects"])


def require_no_differences(names: list[str]) -> None:
    if names:
        raise Interrupted(f"the continued copy differs from the source's snapshot in {some_of(names)}")
