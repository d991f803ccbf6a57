"""Decides which writes must be committed before a log, for an engine with a `FileNames.order`. Pure.

A write to a table is either logged or ordered. It is logged if recovery can repeat it from the redo log, so that losing
it looks like a slower engine. Every other write is ordered.

Invariants:
- A write to a log is committed only with or after all earlier ordered writes.
- A write to the header of a redo file is committed only with or after all earlier writes to tables.
- A write to the second log is committed only with or after all earlier writes to the redo log.
"""

from collections.abc import Collection, Iterable
from typing import Final, cast

from db_instance.files.file import NO_BLOCK, RegularFile
from db_instance.files.file_names import TABLES, FileNames, Purpose, WrittenIndexes
from db_instance.files.inode import Inode
from db_instance.files.inodes import Inodes


def _file(inode: Inode) -> RegularFile:
    return cast(RegularFile, inode.content)


class CommitOrder:
    """The files with writes that a log must not overtake. One ordered write takes its file's logged writes along."""

    def __init__(self, inodes: Inodes, file_names: FileNames) -> None:
        self.indexes: Final = WrittenIndexes()
        self.orders_tables: Final = Purpose.TABLE in file_names.order[:-1]
        self._orders_redo = Purpose.LOG in file_names.order[:-1]
        self._inodes = inodes
        self._names = file_names
        self._redo: dict[int, Inode] = {}
        self._logged: dict[int, Inode] = {}
        self._ordered: dict[int, Inode] = {}
        self._unfrozen: set[int] = set()
        """Those of `_ordered` whose ordered writes are not all frozen."""

    # Writes

    def before_write(self, inode: Inode, offset: int, data: bytes) -> bool:
        """Prepare a write, and return whether it is logged. Call this in the same turn as the write."""
        if not self.orders_tables:
            return False
        if inode.purpose is Purpose.LOG and offset < self._names.log_header_bytes:
            self._order_logged_writes()
        if inode.purpose not in TABLES:
            return False
        end = offset + len(data)
        if end % self._names.block_bytes and not self._names.ends_whole(offset, data):
            self.freeze(inode)  # or half a write would hold back the block's previous version
        if (index := self._names.index_of(offset, data)) is None:
            return False
        self.indexes.newest = max(self.indexes.newest, index)
        return index < self.indexes.built_below and end <= _file(inode).size

    def _order_logged_writes(self) -> None:
        self._forget_committed()
        self._ordered.update(self._logged)
        self._unfrozen.update(self._logged)
        self._logged.clear()

    def on_written(self, inode: Inode, *, is_logged: bool) -> None:
        if self._orders_redo and inode.purpose is Purpose.LOG:
            self._redo[inode.ino] = inode
        elif self.orders_tables and inode.purpose in TABLES:
            (self._logged if is_logged else self._ordered)[inode.ino] = inode
            if not is_logged:
                self._unfrozen.add(inode.ino)

    def has_logged_writes(self) -> bool:
        """Return True if the next checkpoint would wait for writes that the log may overtake."""
        self._forget_committed()
        return bool(self._logged)

    def has_half_write(self) -> bool:
        """Return True if the last ordered write to a table may be incomplete, so that a log's sync would leave it out."""
        return any(_file(inode).half_block != NO_BLOCK for inode in self._ordered.values())

    def _forget_committed(self) -> None:
        self._logged = {ino: inode for ino, inode in self._logged.items() if self._has_changes(inode)}

    # Syncs

    def is_barrier(self, inode: Inode) -> bool:
        """Return True if the file's fdatasync may leave its content to a later commit."""
        if not self.orders_tables or inode.purpose not in TABLES:
            return False
        if _file(inode).size != inode.body.size or inode.body.changed:
            return False
        # InnoDB ends the truncation of an undo tablespace by deleting a file, which would overtake ordered writes.
        return inode.purpose is Purpose.TABLE or not self._precedes_log(inode)

    def freeze(self, inode: Inode) -> None:
        """Set aside a regular file's new content for a sync."""
        _file(inode).freeze()
        if _file(inode).half_block == NO_BLOCK:
            self._unfrozen.discard(inode.ino)

    def freeze_earlier(self, purpose: Purpose) -> list[Iterable[Inode]]:
        """Freeze what must precede a file of this purpose, and return live views of those files, in their order."""
        if purpose in TABLES or purpose not in self._names.order:
            return []
        for inode in self._preceding_tables():
            if inode.ino in self._unfrozen:
                self.freeze(inode)
        if purpose is Purpose.LOG:
            return [self._ordered.values()]
        for inode in list(self._redo.values()):
            if self._has_changes(inode):
                _file(inode).half_block = NO_BLOCK  # a log has checksums, so half a write does no harm
                _file(inode).freeze()
            else:
                del self._redo[inode.ino]
        return [self._ordered.values(), self._redo.values()]

    def nothing_precedes(self, logs: Collection[int]) -> bool:
        """Return True if no other file must be committed before these log files."""
        if not (self._ordered or self._redo):
            return True
        return not (self._ordered and self._preceding_tables()) and not any(
            ino not in logs and self._has_changes(inode) for ino, inode in self._redo.items()
        )

    def _preceding_tables(self) -> Collection[Inode]:
        for ino in [ino for ino, inode in self._ordered.items() if not self._precedes_log(inode)]:
            del self._ordered[ino]
            self._unfrozen.discard(ino)
        return self._ordered.values()

    def _precedes_log(self, inode: Inode) -> bool:
        """Return True if the table may have ordered writes that are not committed."""
        is_pending = inode.ino in self._unfrozen or (inode.ino in self._ordered and _file(inode).has_frozen)
        return is_pending and self._has_changes(inode)

    def _has_changes(self, inode: Inode) -> bool:
        return _file(inode).has_changes and self._inodes.holds(inode)
