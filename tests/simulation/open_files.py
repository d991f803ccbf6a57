"""The kernel's part between a program and our file system: paths, open files, and one writer at a time per
inode.

A write may arrive in two pieces, with time between them: the kernel copies a program's memory without page
faults, and stops at a page that is not resident. Other files are synced in the meantime. The same file is
not, because write and fsync hold the inode's lock.
"""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from db_instance.volume_io.volume_files import VolumeFiles

_ROOT: Final = 1
_FILE: Final = 0o100600
_FOLDER: Final = 0o040700
_PIECE_BYTES: Final = 512
_FILL_BYTES: Final = 32 * 1024


class OpenFiles:
    """The simulated kernel's file API on one volume."""

    def __init__(self, volume_files: VolumeFiles, rng: random.Random, split_one_in: int) -> None:
        self.volume_files = volume_files
        self._tree = volume_files.tree
        self._rng = rng
        self._split_one_in = split_one_in
        self._holders: Counter[int] = Counter()
        """How often each inode is open."""
        self._locks: dict[int, asyncio.Lock] = {}
        self.splits = 0

    # Names

    async def find(self, path: str) -> int:
        """Return the inode of a path. Raises FileNotFoundError."""
        inode = _ROOT
        for name in filter(None, path.split("/")):
            inode = await self.volume_files.call(self._tree.names.lookup, inode, name.encode())
        return inode

    async def exists(self, path: str) -> bool:
        try:
            await self.find(path)
        except FileNotFoundError:
            return False
        return True

    async def make_folder(self, path: str) -> None:
        parent, name = await self._place(path)
        await self.volume_files.call(self._tree.names.create, parent, name, _FOLDER, 0, 0)

    async def names(self, path: str) -> dict[str, int]:
        """List a directory, with inode numbers."""
        entries = await self.volume_files.call(self._tree.names.entries, await self.find(path))
        return {entry.name.decode(): entry.ino for entry in entries if entry.name not in (b".", b"..")}

    async def unlink(self, path: str) -> None:
        parent, name = await self._place(path)
        inode = await self.volume_files.call(self._tree.names.lookup, parent, name)
        await self.volume_files.call(self._tree.names.unlink, parent, name)
        await self._let_go(inode)

    async def rename(self, old: str, new: str) -> None:
        (old_parent, old_name), (new_parent, new_name) = await self._place(old), await self._place(new)
        try:
            replaced = await self.volume_files.call(self._tree.names.lookup, new_parent, new_name)
        except FileNotFoundError:
            replaced = None
        await self.volume_files.call(self._tree.names.rename, old_parent, old_name, new_parent, new_name)
        if replaced is not None:
            await self._let_go(replaced)

    async def sync_folder(self, path: str) -> None:
        await self.volume_files.sync(await self.find(path))

    async def _place(self, path: str) -> tuple[int, bytes]:
        folder, _, name = path.rstrip("/").rpartition("/")
        return await self.find(folder), name.encode()

    # Open files

    async def open(self, path: str, *, create: bool = False) -> int:
        try:
            inode = await self.find(path)
        except FileNotFoundError:
            if not create:
                raise
            parent, name = await self._place(path)
            inode = await self.volume_files.call(self._tree.names.create, parent, name, _FILE, 0, 0)
        self._holders[inode] += 1
        return inode

    async def close(self, inode: int) -> None:
        self._holders[inode] -= 1
        await self._let_go(inode)

    async def size(self, inode: int) -> int:
        attributes = await self.volume_files.call(self._tree.attributes, inode)
        return attributes.size

    async def read(self, inode: int, offset: int, size: int) -> bytes:
        files = self.volume_files
        if (data := files.read_now(inode, offset, size)) is not None:
            return b"".join(data)
        files.prefetch(inode, offset + size, size, keep=True)
        files.fill_local_cache(inode, offset - offset % _FILL_BYTES, _FILL_BYTES)
        found = asyncio.Queue[bytes | None]()
        files.begin_read(
            inode, offset, size, lambda data: found.put_nowait(data and b"".join(data)), keep=True
        )
        return await found.get() or await files.read(inode, offset, size)

    async def write(self, inode: int, offset: int, data: bytes) -> None:
        if self.volume_files.is_full:
            await self.volume_files.until_not_full()
        async with self._locked(inode):
            cut = 0
            if len(data) > _PIECE_BYTES and self._rng.randrange(self._split_one_in) == 0:
                cut = self._rng.randrange(_PIECE_BYTES, len(data), _PIECE_BYTES)
                self.splits += 1
                await self.volume_files.call(self._tree.write, inode, offset, data[:cut])
                await asyncio.sleep(self._rng.choice([0.0, 0.01, 0.2, 1.5]))
            await self.volume_files.call(self._tree.write, inode, offset + cut, data[cut:])

    async def truncate(self, inode: int, size: int) -> None:
        async with self._locked(inode):
            await self.volume_files.call(self._tree.truncate, inode, size)

    async def sync(self, inode: int, *, data_only: bool = False) -> None:
        async with self._locked(inode):
            await self.volume_files.sync(inode, data_only=data_only)

    async def _let_go(self, inode: int) -> None:
        """Forget an inode that is no longer open, as the kernel does."""
        if not self._holders[inode]:
            del self._holders[inode]
            self._locks.pop(inode, None)
            await self.volume_files.call(self._tree.names.forget, inode)

    @asynccontextmanager
    async def _locked(self, inode: int) -> AsyncIterator[None]:
        async with self._locks.setdefault(inode, asyncio.Lock()):
            yield
