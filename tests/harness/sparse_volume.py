"""Makes a volume look full except for a few runs of pages, so that files get high pages without terabytes of data."""

from collections.abc import Sequence

from db_instance.files.free_space import bitmap_page
from db_instance.files.full_groups import TABLE
from db_instance.files.pages import GROUP_PAGES, PAGE, Run, split
from volume.ids import PageNumber

_ALL = (1 << GROUP_PAGES) - 1


def filler_bits(usable: Sequence[Run]) -> dict[int, int]:
    """For each bitmap group with usable pages: the bits of its other pages."""
    found: dict[int, int] = {}
    for run in usable:
        for group, first, count in split(run):
            found[group] = found.get(group, _ALL) & ~(((1 << count) - 1) << first)
    return found


def filler_pages(usable: Sequence[Run]) -> dict[PageNumber, bytes]:
    """The bitmaps and the table in which all other pages, up to the last usable one, are used."""
    bits = filler_bits(usable)
    table = bytearray(b"\1" * max(bits)).ljust(-(-(max(bits) + 1) // PAGE) * PAGE, b"\0")
    pages = {}
    for group, used in bits.items():
        table[group] = 0
        # Bit 3 is clear while the free pages are empty.
        pages[bitmap_page(group)] = (used & ~8).to_bytes(PAGE, "little")
    for at in range(0, len(table), PAGE):
        pages[PageNumber(TABLE.page + at // PAGE)] = bytes(table[at : at + PAGE])
    return pages
