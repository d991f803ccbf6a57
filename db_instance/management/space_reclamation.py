"""Frees the space that deleted files still take on the storage nodes.

Storage nodes know pages, not files, and keep a page until it is empty. So the writer overwrites the pages of
deleted files with zeros, in commits that are too small to slow clients down. A reader drops such pages from its overlay.
"""

from typing import Final

from db_instance.management.recycled_log import RecycledLog
from db_instance.overlay.store import LocalOverlay
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.clock import Clock, until_tick
from volume_client.volume import Volume

_POLL_S: Final = 2.0
_PAUSE_S: Final = 0.05
_PORTION_PAGES: Final = 256
"""With a pause of _PAUSE_S after each portion, this is 20 MiB a second. It costs 5% of a core and 400 KiB/s of log."""

_DISCARDED_PAGES: Final = 4096
_STEP_S: Final = 0.01


async def empty_free_pages(volume: Volume, files: VolumeFiles, clock: Clock) -> None:
    """Zero the pages of deleted files, until cancelled or until the volume is lost."""
    space, recycled = files.tree.space, RecycledLog(files, clock)
    while True:
        await recycled.discard_if_idle()
        while await files.call(space.load_more):
            await clock.sleep(_PAUSE_S)
        space.find_far_pages()
        if pages := space.take_stale(_PORTION_PAGES):
            volume.empty(pages)
            await volume.room()
        await clock.sleep(_PAUSE_S if pages else until_tick(_POLL_S))


async def discard_free_pages(overlay: LocalOverlay, files: VolumeFiles, clock: Clock) -> None:
    """Return the space that a reader's overlay no longer needs to the disk, until cancelled."""
    while True:
        overlay.discard(pages := files.tree.space.take_stale(_DISCARDED_PAGES))
        await clock.sleep(_STEP_S if overlay.release_space() or pages else until_tick(_POLL_S))
