"""Frees the pages of log files that the engine keeps only to reuse them.

After a load, PostgreSQL keeps up to `max_wal_size` of old WAL files under future names. It never reads their
content again, but six storage nodes would store it as live data. So an idle writer turns such files into holes,
like new WAL files. A busy writer leaves them alone, because the engine is about to overwrite them.
"""

from contextlib import suppress
from typing import Final

from db_instance.files import ROOT
from db_instance.files.pages import PAGE
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.clock import Clock

_POLL_S: Final = 20.0
_IDLE_RECORDS: Final = 1000
"""The writer counts as idle if it has logged fewer records than this since the last check."""


class RecycledLog:
    """Discards the content of recycled log files while the writer is idle."""

    def __init__(self, files: VolumeFiles, clock: Clock) -> None:
        self._files = files
        self._clock = clock
        self._began_ns = int(clock.now() * 1e9)
        self._checked_s = clock.monotonic()
        self._checked_lsn = self._swept_lsn = files.volume.vdl

    async def discard_if_idle(self) -> None:
        """Call this every few seconds."""
        files, now_s, lsn = self._files, self._clock.monotonic(), self._files.volume.vdl
        if not files.tree.file_names.recycled_in or now_s < self._checked_s + _POLL_S:
            return
        is_idle = lsn - self._checked_lsn < _IDLE_RECORDS
        self._checked_s, self._checked_lsn = now_s, lsn
        if is_idle and lsn != self._swept_lsn:
            self._swept_lsn = lsn
            for name in await files.call(self._names):
                await files.call(self._discard, name)

    def _folder(self) -> int:
        ino: int = ROOT
        for name in self._files.tree.file_names.recycled_in:
            ino = self._files.tree.names.lookup(ino, name)
        return ino

    def _names(self) -> list[bytes]:
        with suppress(OSError):  # the directory may be a symbolic link
            return [entry.name for entry in self._files.tree.names.entries(self._folder())]
        return []

    def _discard(self, name: bytes) -> None:
        """Test and discard in one operation, so that the engine cannot begin to use the file in between.

        Only files that this writer has written count. A clone shares the others with its source, and would gain nothing.
        """
        tree = self._files.tree
        with suppress(OSError):  # the engine has removed the file meanwhile, or it is a directory
            ino = tree.names.lookup(self._folder(), name)
            file = tree.attributes(ino)
            is_own = file.blocks and file.mtime_ns >= self._began_ns
            if is_own and tree.file_names.is_recycled(name, file.size, tree.read(ino, 0, PAGE)):
                tree.discard_content(ino)
