"""Follows the columns of a table from one state to a later one, by what the engine records about them. Pure."""

from collections.abc import Collection, Mapping
from typing import NamedTuple, Self


class NumberedLayout(NamedTuple):
    """A PostgreSQL table. No column ever gets the number of another."""

    numbers: Mapping[str, int]
    versions: Mapping[str, str] = {}
    """The transaction that last changed each column's definition."""
    files: frozenset[int] = frozenset()

    def trace(self, later: Self) -> dict[str, str | None]:
        """Return each column's later name, or None if it is gone."""
        names = {number: name for name, number in later.numbers.items()}
        return {name: names.get(number) for name, number in self.numbers.items()}


class NamedLayout(NamedTuple):
    """A MySQL table. Its columns have no IDs, so a name that may have moved counts as moved."""

    types: Mapping[str, str]
    """In the order of the columns."""
    ids: frozenset[int] = frozenset()
    added: Collection[str] = ()
    """The columns that were added since the table was last rebuilt."""
    version: int = 0
    """How many statements have added or dropped columns since then."""

    def trace(self, later: Self) -> dict[str, str | None]:
        """Return each column's later name, or None if it is gone."""
        is_rebuilt, order = self.ids.isdisjoint(later.ids), list(later.types)
        common = [name for name in self.types if name in later.types]
        in_order = (name for name in order if name in self.types)
        kept = {name for name, other in zip(common, in_order, strict=True) if name == other}
        if not is_rebuilt:
            kept = {name for name in kept if (name in self.added) == (name in later.added)}
            if later.version - self.version > len(self.types.keys() ^ later.types.keys()):
                kept -= set(self.added)  # one of them may have been dropped and added again
        traced: dict[str, str | None] = {}
        for name, type in self.types.items():
            # A new column that takes the name of a renamed one follows it.
            candidates = (
                other
                for other in (order[: order.index(name)] if name in kept else order)
                if other not in self.types
                and later.types[other] == type
                and (is_rebuilt or (other in later.added) == (name in self.added))
            )
            traced[name] = next(candidates, name if name in kept else None)
        return traced


Layout = NumberedLayout | NamedLayout


def trace(earlier: Layout, later: Layout) -> dict[str, str | None]:
    return earlier.trace(later)  # type: ignore[arg-type]  # all states have one engine


def may_be_converted(earlier: Layout, later: Layout, name: str) -> bool:
    """Return whether a column was redefined and its table rewritten, as ALTER ... TYPE ... USING does."""
    if not (isinstance(earlier, NumberedLayout) and isinstance(later, NumberedLayout)):
        return False  # MySQL converts values only to another type
    is_redefined = earlier.versions.get(name) != later.versions.get(name)
    return is_redefined and bool(earlier.files) and earlier.files.isdisjoint(later.files)
