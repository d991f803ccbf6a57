"""What commands print to."""

from typing import Final

from rich.console import Console

console: Final = Console(highlight=False)
if not console.is_terminal:
    console.width = 160  # a pipe has no width: 80 columns would cut addresses that a script looks for


def counted(number: int, thing: str) -> str:
    """As in "1 node" and "2 nodes"."""
    return f"{number} {thing}{'' if number == 1 else 's'}"
