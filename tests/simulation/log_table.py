"""The table of the simulated server (log_server.py), with buffers and checkpoints as in PostgreSQL.

Record n of the log changes block n % BLOCKS. A block holds the position of its last change, so every read shows
whether recovery, or a reader's rebase, has left a version that is too old or too new.
"""

import asyncio
import stat
from typing import Final

from db_instance.files import ROOT
from db_instance.volume_io.volume_files import VolumeFiles

BLOCKS: Final = 5
_BLOCK_BYTES: Final = 8192


class LogTable:
    """One run of the server's use of its table. A position counts the records of the log."""

    def __init__(self, files: VolumeFiles) -> None:
        self.redo = 1
        """The files have every change up to this position. The first record changes nothing."""
        self._files = files
        self._position = 1
        self._versions = [0] * BLOCKS
        self._dirty: set[int] = set()
        self._writing = asyncio.Lock()

    async def recover(self, position: int) -> None:
        """Open the files, and replay the log from the last checkpoint."""
        self._position, self._versions = 1, [0] * BLOCKS
        self._table, self._control = await self._open("data/base/1/16384"), await self._open("control")
        self.redo = await self._number(self._control, 0) or 1
        self.replay(self.redo)
        self._dirty.clear()
        self.replay(position)

    def replay(self, position: int) -> None:
        while self._position < position:
            self._position += 1
            self._versions[self._position % BLOCKS] = self._position
            self._dirty.add(self._position % BLOCKS)

    async def use(self, block: int) -> None:
        """Evict the block if it is dirty, or else read it."""
        async with self._writing:
            if block in self._dirty:
                return await self._write(block)
            expected, found = self._versions[block], await self._number(self._table, block * _BLOCK_BYTES)
            is_replayed = block in self._dirty and expected < found <= self._versions[block]
            assert found == expected or is_replayed, (
                f"block {block} has version {found} instead of {expected}"
            )

    async def checkpoint(self) -> None:
        async with self._writing:
            redo = self._position
            for block in sorted(self._dirty):
                await self._write(block)
            await self._files.sync(self._table)
            await self._files.call(self._files.tree.write, self._control, 0, redo.to_bytes(8))
            await self._files.sync(self._control)
            self.redo = redo

    async def _write(self, block: int) -> None:
        self._dirty.remove(block)
        content = self._versions[block].to_bytes(8) * (_BLOCK_BYTES // 8)
        await self._files.call(self._files.tree.write, self._table, block * _BLOCK_BYTES, content)

    async def _number(self, ino: int, offset: int) -> int:
        return int.from_bytes(await self._files.read(ino, offset, 8))

    async def _open(self, path: str) -> int:
        ino, names, call = ROOT, self._files.tree.names, self._files.call
        for name in (parts := path.encode().split(b"/")):
            mode = stat.S_IFREG | 0o600 if name is parts[-1] else stat.S_IFDIR | 0o700
            ino = await call(names.find, ino, name) or await call(names.create, ino, name, mode, 0, 0)
        return ino
