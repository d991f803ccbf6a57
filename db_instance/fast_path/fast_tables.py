"""Prepares grants for the fast path of tables, and applies its reports (runtime/fast_path.py).

A run serves small reads whose pages are on this machine, and writes of whole blocks, also at a table's end. It does so
during a run of fast_commit.py, and between those. A write only enters the file's write buffer, as on the general path, so
the commits are the same. Reads of other pages go to a storage node (remote_reads.py).

Between runs of fast_commit.py, it also buffers the whole pages of a bulk log: one with more new content than those commit.

A run asks for a file's grant when it first needs it. It reports, and gives up its grants, before any other code may change
the file system.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from db_instance.files import PagesMissing, VolumeTooSmall
from db_instance.files.file import FILE_BYTES_MAX, NO_BLOCK, LentFile, RegularFile
from db_instance.files.file_names import TABLES, Purpose
from db_instance.files.pages import PAGE
from db_instance.volume_io.volume_files import VolumeFiles
from volume_client.places import PagePlaces

_HOLES_MAX: Final = 1024
"""A run may write this many blocks that have no page yet."""

_BULK_LOG_PAGES: Final = 16


class TableGrant(NamedTuple):
    """What a run may use for one file. native/instance/table_grants.c checks the types."""

    file: LentFile
    write_alignment: int
    """A write must begin and end at a multiple of this. 0: the file may only be read."""
    blocks_max: int
    """No write begins once the run has added this many blocks to the write buffers."""
    holes_max: Callable[[], int]
    """A run calls this before its first write to a hole of the file. It costs as much as the rest of the grant."""
    precedes_log: bool
    """True if the engine's log must not be committed before an ordered write to this file (commit_order.py)."""
    needs_old_content: bool
    """True if commits log changes against the local cache's pages."""
    places: PagePlaces
    built_below: int = 0
    """See `WrittenIndexes`."""
    skips_sync: bool = False
    """True if an fdatasync is answered at once, until the run has served an ordered write to this file."""
    size_max: Callable[[], int] = lambda: 0
    """Returns the size to which writes may extend the file. A run calls this before the first such write."""
    write_from: int = 0
    """No write may begin before this offset."""
    may_read: bool = True


class TableWrites(NamedTuple):
    """What a run has written to one file."""

    ino: int
    size: int
    write_end: int
    """The end offset of the last write."""
    added: int
    """By how many blocks the write buffer has grown."""
    holes: list[int]
    """The written blocks that have no page."""
    is_ordered: bool
    newest_index: int


def _holes_max(file: RegularFile) -> int:
    """Return how many blocks without a page a run may write; 0 unless the volume has room for them."""
    with suppress(PagesMissing, VolumeTooSmall, OSError):
        file.check_room(_HOLES_MAX)
        return _HOLES_MAX
    return 0


class FastTables:
    """Builds grants from the state of the file system, and updates that with each report."""

    def __init__(
        self, files: VolumeFiles, *, write_back: bool = False, lacks_room: Callable[[], bool] = lambda: False
    ) -> None:
        """Mount describes `write_back`. While `lacks_room` is true, the general path decides whether a table may grow."""
        self._lacks_room = lacks_room
        self._files = files
        self._tree = files.tree
        self._runs = files.volume.runs
        self._write_back = write_back
        self._alignment = PAGE if write_back else files.tree.file_names.block_bytes
        self._order = files.tree.order

    def grant(self, ino: int) -> TableGrant | None:
        """Return the grant for a file; None if the general path must serve it."""
        inode = None if self._files.has_lost_writes else self._tree.inode_in_memory(ino)
        if inode is None or inode.purpose not in TABLES or type(file := inode.content) is not RegularFile:
            return None
        return TableGrant(
            file.lend(),
            write_alignment=self._alignment if file.half_block == NO_BLOCK else 0,
            blocks_max=self._files.room_pages,
            holes_max=partial(_holes_max, file),
            precedes_log=self._order.orders_tables,
            needs_old_content=not self._write_back,
            places=self._runs.places(),
            built_below=self._order.indexes.built_below,
            skips_sync=file.half_block == NO_BLOCK and self._order.is_barrier(inode),
            size_max=self._size_max,
        )

    def is_bulk_log(self, ino: int) -> bool:
        inode = self._tree.inode_in_memory(ino)
        if inode is None or type(file := inode.content) is not RegularFile or self._write_back:
            return False
        return file.new_pages >= _BULK_LOG_PAGES and self._tree.is_log(ino)

    def grant_with_logs(self, ino: int) -> TableGrant | None:
        """Like `grant`, but not during a run of fast_commit.py, whose commits would overtake the writes to a log."""
        return self.grant_log(ino) if self.is_bulk_log(ino) else self.grant(ino)

    def grant_log(self, ino: int) -> TableGrant | None:
        inode = None if self._files.has_lost_writes else self._tree.inode_in_memory(ino)
        if inode is None or type(file := inode.content) is not RegularFile:
            return None
        if self._order.has_half_write():
            return (
                None  # only the general path concludes from a thread's next request that its write has ended
            )
        return TableGrant(
            file.lend(),
            write_alignment=PAGE,
            blocks_max=self._files.room_pages,
            holes_max=partial(_holes_max, file),
            precedes_log=False,
            needs_old_content=False,
            places=self._runs.places(),
            size_max=self._size_max,
            # Only the general path commits the tables before a redo file's header.
            write_from=self._tree.file_names.log_header_bytes if inode.purpose is Purpose.LOG else 0,
            may_read=False,
        )

    def _size_max(self) -> int:
        with suppress(PagesMissing):
            # The kernel's write-back may end inside a block, and only the general path keeps such a size out of a commit.
            if not self._write_back and not self._lacks_room():
                return FILE_BYTES_MAX
        return 0

    def book(self, written: list[TableWrites], reads: int, writes: int, cached_pages: int) -> None:
        """Apply a report. `cached_pages` were read from the local cache."""
        for ino, size, write_end, added, holes, is_ordered, newest_index in written:
            self._tree.on_lent_written(ino, size, write_end, added, holes, is_logged=not is_ordered)
            self._order.indexes.newest = max(self._order.indexes.newest, newest_index)
        self._files.fast_reads += reads
        self._files.fast_writes += writes
        if cached_pages and (local := self._runs.local):
            local.hits += cached_pages
