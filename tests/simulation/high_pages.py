"""The sparse volume of the seeds whose files have pages beyond 8 TiB and beyond 32 bits."""

from collections.abc import Iterator
from typing import Final

from db_instance.files.free_space import SUPERBLOCK
from db_instance.files.full_groups import TABLE
from db_instance.files.pages import Run
from tests.harness.sparse_volume import filler_pages
from volume.ids import WIDE_FIRST, GroupId, PageNumber, group_of, page_base
from volume.page import ZERO_PAGE
from volume_client.volume import Volume

PAGES_PER_GROUP: Final = 3 << 29
"""Group 1 crosses 8 TiB, and group 2 crosses page 2**32. Groups 2 and 3 both number their pages from 1."""

USABLE: Final = (
    Run(PageNumber(0), 30),
    Run(PageNumber(WIDE_FIRST - 10), TABLE.length + 30),
    Run(PageNumber(2 * PAGES_PER_GROUP - 10), 30),
    Run(PageNumber(2**32 - 10), 40),
    Run(PageNumber(3 * PAGES_PER_GROUP - 40), 20_000),
)

_COMPARED_PAGES: Final = 600


def has_high_pages(seed: int) -> bool:
    """Every seventh seed from 2000 on."""
    return seed >= 2000 and seed % 7 == 0


async def make_sparse(volume: Volume) -> None:
    """Make the volume sparse, unless it already has a file system."""
    if await volume.read([SUPERBLOCK]) == [ZERO_PAGE]:
        await volume.grow(USABLE[-1].end)
        await volume.durable(volume.commit(filler_pages(USABLE)))


def compared_pages(group: GroupId) -> Iterator[int]:
    """Return the pages of a group that files are likely to use, in storage's numbering."""
    for run in USABLE:
        for page in range(max(1, run.page), min(run.end, run.page + _COMPARED_PAGES)):
            if group_of(PageNumber(page), PAGES_PER_GROUP) == group:
                yield page - page_base(group, PAGES_PER_GROUP)
