"""What commands print to, and how they write counts and sizes."""

from typing import Final

from rich.console import Console

console: Final = Console(highlight=False)
if not console.is_terminal:
    console.width = 160  # a pipe has no width: 80 columns would cut addresses that a script looks for


def counted(number: int, thing: str) -> str:
    """As in "1 node" and "2 nodes"."""
    return f"{number} {thing}{'' if number == 1 else 's'}"


def size_text(size: int) -> str:
    """A size for humans: 512 B, 1.2 GiB."""
    units = ("B", "KiB", "MiB", "GiB", "TiB")
    power = min(max(size, 1).bit_length() - 1, 10 * len(units) - 1) // 10
    return f"{size} B" if power == 0 else f"{size / (1 << 10 * power):.1f} {units[power]}"
