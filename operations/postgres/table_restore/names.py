"""Gives a table and its objects the names under which they are restored.

This happens in the temporary clone, so the dump itself needs no rewriting.
"""

from collections.abc import Iterator
from itertools import count
from typing import Any, Final

import psycopg

from cluster.engines.table_name import TableName
from operations.postgres.table_reader import quote_name
from operations.postgres.table_restore.table_objects import with_descendants

NAME_BYTES_MAX: Final = 63

_ALL_RELATIONS: Final = "SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace"
_OWN_RELATIONS: Final = f"""
{_ALL_RELATIONS} JOIN own ON (class, object) = (c.tableoid, c.oid) WHERE part = 0 AND nspname <> 'pg_toast' ORDER BY 1, 2
"""


def relations(connection: psycopg.Connection[Any]) -> set[TableName]:
    return set(map(TableName._make, connection.execute(_ALL_RELATIONS)))


def rename_table(
    clone: psycopg.Connection[Any], old: TableName, new: TableName, taken: set[TableName]
) -> dict[TableName, str]:
    """Rename the table, and those of its descendants, indexes and sequences whose names are taken.

    Return the new names of the latter.
    """
    present = relations(clone)

    def rename(relation: TableName, names: Iterator[str]) -> str:
        free = next(
            it for name in names if (it := relation._replace(name=name)) not in present and it not in taken
        )
        clone.execute(f"ALTER TABLE {quote_name(*relation)} RENAME TO {quote_name(free.name)}")
        present.add(free)
        return free.name

    if new != old:
        if new in present:  # the cluster has dropped that object since
            rename(new, _numbered(new.name))
        clone.execute(f"ALTER TABLE {quote_name(*old)} RENAME TO {quote_name(new.name)}")
        present.add(new)
    return {
        each: rename(each, _numbered(f"{new.name}_{each.name.removeprefix(f'{old.name}_')}"))
        for each in map(TableName._make, clone.execute(with_descendants(new, _OWN_RELATIONS)).fetchall())
        if each != new and (each in taken or new != old)
    }


def _numbered(name: str) -> Iterator[str]:
    """Yield the name, then variants of it, all within PostgreSQL's limit."""
    for number in count():
        suffix = str(number or "")
        yield name.encode()[: NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix
