"""Compares the lists of objects that the states have. Pure."""

from collections.abc import Iterable
from typing import Final

from operations.history.undo.facts import Definition, Facts

_DROP_ORDER: Final = (
    ("materialized view", "view", "trigger", "policy", "rule", "foreign key"),
    ("constraint", "check", "index"),
    ("column",),
)
"""Objects come before those that they may use, and all other kinds follow."""


def dropped(facts: Facts) -> set[Definition]:
    return {*facts.before.definitions} - {*facts.after.definitions}


def missing(facts: Facts, present: Iterable[Definition]) -> list[str]:
    """Return a notice about what the span dropped, and is not present. A table stands for its parts."""
    absent = dropped(facts).difference(present)
    tables = {found.table: found for found in absent if found.kind == "table"}
    names = ", ".join(sorted({str(tables.get(found.table, found)) for found in absent}))
    return [f"that span also dropped or renamed what does not return: {names}"] if names else []


def dropping_added(facts: Facts) -> list[str]:
    """Return the statements that drop what the span added. In a table that was not compared, that may be a rename."""
    added = {*facts.after.definitions} - {*facts.before.definitions}
    present = (found for found in facts.live.definitions if found in added)
    ordered = sorted(present, key=lambda found: [found.kind not in kinds for kinds in _DROP_ORDER])
    return [found.drop for found in ordered if found.drop and found.table in (None, *facts.chosen)]
