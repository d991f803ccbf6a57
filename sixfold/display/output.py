"""The console that commands print to, and the formatting of counts and sizes."""

from typing import Final

from rich.console import Console

console: Final = Console(highlight=False)
if not console.is_terminal:
    console.width = 160  # a pipe has no width, and 80 columns would truncate addresses that scripts need


def counted(number: int, thing: str) -> str:
    """Format a count, as in "1 node" or "2 nodes"."""
    return f"{number} {thing}{'' if number == 1 else 's'}"


def size_text(size: int) -> str:
    """Format a size, as in "512 B" or "1.2 GiB"."""
    units = ("B", "KiB", "MiB", "GiB", "TiB")
    power = min(max(size, 1).bit_length() - 1, 10 * len(units) - 1) // 10
    return f"{size} B" if power == 0 else f"{size / (1 << 10 * power):.1f} {units[power]}"
