"""Finds the tables that were built or rebuilt, from the ids in InnoDB's catalog. Pure.

Whatever the statement, InnoDB gives a new id to each table, partition and full-text index that it builds. A definition
can differ without that: MySQL stores `week(x)` with the session's `default_week_format` as a second argument.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Set
from hashlib import sha256
from typing import Final, NamedTuple

from cluster.engines.table_name import TableName

OF_WEEKS: Final = "weeks:"
"""Precedes the SQL name of a table or view for a `Build` that stands for its calls of week()."""

_WEEK_MODE: Final = re.compile(r",(\d)\)")
_OF_FULL_TEXT: Final = re.compile(r"/fts_([0-9a-f]{16})_\w+$")
"""An auxiliary table of a full-text index has its parent's id in its name."""
_ESCAPE: Final = re.compile(r"@([0-9a-f]{4})|(@..)|.")


class Build(NamedTuple):
    """InnoDB's ids for one table."""

    partitions: frozenset[int]
    """A table without partitions has one."""
    full_text: frozenset[int] = frozenset()

    @property
    def ids(self) -> frozenset[int]:
        return self.partitions | self.full_text

    def is_new(self, known: Set[int]) -> bool:
        """A new partition beside known ones does not count, because it is empty or has unchanged rows."""
        return self.partitions.isdisjoint(known) or not self.full_text <= known


def builds_of(catalog: Iterable[tuple[int, str]]) -> dict[str, Build]:
    """Group the ids and names of information_schema.innodb_tables by InnoDB's name of the user's table."""
    names = dict(catalog)
    partitions, full_text = defaultdict[str, set[int]](set), defaultdict[str, set[int]](set)
    for id, name in names.items():
        if auxiliary := _OF_FULL_TEXT.search(name):
            full_text[names.get(int(auxiliary[1], 16), "")].add(id)
        elif not name.startswith(("mysql/", "sys/")) and "/#sql" not in name:
            partitions[name.partition("#")[0]].add(id)
    return {name: Build(frozenset(ids), frozenset(full_text[name])) for name, ids in partitions.items()}


def builds_of_weeks(expressions: Iterable[tuple[str, str]]) -> dict[str, Build]:
    """Give the expressions of each table or view an id that is the same on servers with the same modes of week().

    It covers only last arguments of one digit, because versions of MySQL print the rest differently.
    """
    modes = defaultdict[str, list[list[str]]](list)
    for name, expression in expressions:
        modes[name].append(_WEEK_MODE.findall(expression))
    hashes = {name: sha256(repr((name, sorted(each))).encode()).digest() for name, each in modes.items()}
    return {OF_WEEKS + name: Build(frozenset([-int.from_bytes(it[:8])])) for name, it in hashes.items()}


def tables_named(stored: str, tables: Collection[TableName]) -> list[TableName]:
    """Return the tables that InnoDB's name may stand for.

    MySQL encodes the letters of some alphabets with a table that SQL does not offer, so those match each other.
    """
    if stored.startswith(OF_WEEKS):
        return [TableName(*stored.removeprefix(OF_WEEKS).split(".", 1))]
    database, table = (
        re.compile(_ESCAPE.sub(_pattern, part.removesuffix("@@@"))) for part in stored.split("/")
    )
    return [it for it in tables if table.fullmatch(it.name) and database.fullmatch(it.schema)]


def _pattern(found: re.Match[str]) -> str:
    return r"[^\x00-\x7f]" if found[2] else re.escape(chr(int(found[1], 16)) if found[1] else found[0])
