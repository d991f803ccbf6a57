"""Mounts a volume's files on this machine while an engine uses them.

A reader's mount uses the kernel's write-back cache, which tears the engine's blocks. That is harmless only because
its overlay is discarded with the mount: a promoted reader mounts the volume again, without this cache.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, NamedTuple

from db_instance.engines.owner import Owner, engine_user
from db_instance.files import ROOT
from db_instance.files.file_names import FileNames
from db_instance.mount.server import Mount
from db_instance.scratch import SCRATCH_NAMES, MemoryStore
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import PageStore, VolumeFiles
from runtime.clock import Clock

NewMount = Callable[[Path, VolumeFiles, Clock, int, bool], Mount]


class ServedFiles(NamedTuple):
    """A mounted file system, with its background flush and the user that the engine runs as."""

    mount: Mount
    files: VolumeFiles
    flushing: asyncio.Future[Any]
    """The background flush, which commits what no program syncs. It finishes only with an error, and the instance's
    role must then stop."""
    owner: Owner
    scratch: Path | None = None
    """In an encrypted deployment: the directory for the engine's temporary files (scratch.py)."""


@asynccontextmanager
async def served_files(
    store: PageStore,
    folder: Path,
    clock: Clock,
    cache_bytes: int,
    file_names: FileNames,
    new_mount: NewMount,
    *,
    encrypted: bool = False,
    write_back: bool = False,
) -> AsyncIterator[ServedFiles]:
    """Mount the store's files below this directory. Every program that uses them must have exited before the block
    is left.

    Mount describes `write_back`.
    """
    if write_back:
        # Write-back does not respect block boundaries, so a commit must not wait for the rest of a block.
        file_names = file_names._replace(ends_whole=lambda offset, data: True)

    @asynccontextmanager
    async def mounted(
        store: PageStore, names: FileNames, at: str, user: Owner, *, write_back: bool = False
    ) -> AsyncIterator[ServedFiles]:
        with closing(LocalPages(folder, encrypted=encrypted)) as local:
            files = VolumeFiles(store, clock, local, names)
            await files.open(*user)
            root = await files.call(files.tree.attributes, ROOT)
            owner = engine_user(Owner(root.uid, root.gid))
            files.tree.reported_owner = owner.of_file
            mount = new_mount(folder / at, files, clock, cache_bytes, write_back)
            flushing = asyncio.create_task(files.run())
            try:
                yield ServedFiles(mount, files, flushing, owner)
            finally:
                await mount.close()
                flushing.cancel()
                await asyncio.gather(flushing, return_exceptions=True)

    async with mounted(store, file_names, "volume", engine_user(), write_back=write_back) as served:
        if not encrypted:
            yield served
            return
        async with mounted(MemoryStore(), SCRATCH_NAMES, "scratch", served.owner) as scratch:
            yield served._replace(scratch=scratch.mount.folder)
