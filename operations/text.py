"""Formats counts and lists for messages. Pure."""

from collections.abc import Sequence
from typing import Final

_ITEMS_SHOWN_MAX: Final = 10


def counted(number: int, thing: str) -> str:
    """Format a count, as in "1 node" or "2 nodes"."""
    return f"{number} {thing}{'' if number == 1 else 's'}"


def some_of(items: Sequence[str], separator: str = ", ") -> str:
    """List the first items, and count the others."""
    more = len(items) - _ITEMS_SHOWN_MAX
    return separator.join(items[:_ITEMS_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
