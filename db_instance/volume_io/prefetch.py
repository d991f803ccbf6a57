"""Fetches scattered blocks of files into the local cache, before an engine asks for them one by one.

A request costs the instance and a storage node several times as much as one more block in it, so the blocks travel in
full requests. These follow the order in which the engine needs the blocks, so its own reads can wait for them.
"""

import asyncio
from collections.abc import Collection, Mapping
from typing import Final

from db_instance.files import ROOT
from db_instance.volume_io.volume_files import VolumeFiles
from volume.ids import PageNumber
from volume.limits import READ_PAGES_MAX

_REQUESTS_MAX: Final = 8
"""More requests in flight would only queue at the storage nodes, in front of other volumes' commits."""


async def prefetch_blocks(files: VolumeFiles, parts: Mapping[str, Collection[range]]) -> None:
    """Fetch these ranges of bytes of files, which are given by their paths on the volume. Each file's ranges are in
    the order of their use.

    Files and blocks that do not exist are skipped. Without a local cache, this does nothing: memory would evict most
    blocks before their use.
    """
    if (local := files.volume.runs.local) is None:
        return
    runs = await asyncio.gather(*(files.call(_runs_of, files, *each) for each in parts.items()))
    by_use = sorted((at / len(each), run.start, run.stop) for each in runs for at, run in enumerate(each))
    missing = (run for _, start, stop in by_use if not local.has(run := range(start, stop)))
    pages = [PageNumber(page) for run in missing for page in run]
    starts = iter(range(0, len(pages), READ_PAGES_MAX))

    async def fetch() -> None:
        for at in starts:
            await local.room()
            await files.volume.read(pages[at : at + READ_PAGES_MAX])

    await asyncio.gather(*(fetch() for _ in range(_REQUESTS_MAX)))


def _runs_of(files: VolumeFiles, path: str, parts: Collection[range]) -> list[range]:
    """Return the pages of these ranges of bytes. Raises PagesMissing."""
    tree = files.tree
    ino: int = ROOT
    try:
        for name in path.split("/"):
            ino = tree.names.lookup(ino, name.encode())
        return [run for part in parts for run in tree.runs_in(ino, part.start, len(part))]
    except OSError:
        return []
