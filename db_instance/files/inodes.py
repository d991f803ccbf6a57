"""The inodes in memory, and which of them the next commit must contain.

The sync of any file commits every inode, directory page and bitmap that has changed since the last commit. So each commit
is a consistent tree, and an operation on several inodes is never torn.

After every _OPERATIONS_MAX operations, `end_operation` puts their changes into a commit that waits for the next sync. A sync takes
the waiting commits first, in their order. Each of them contains the tree as it was after some operation.

The kernel keeps its reference to a file until it is short of memory. So beyond _OBJECTS_MAX inodes, those of small,
unchanged files are packed: they stay in memory as bytes, and become objects again on demand.
"""

import stat
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Final

from db_instance.files.body import Body
from db_instance.files.directory import Directory
from db_instance.files.file import RegularFile
from db_instance.files.file_names import Purpose
from db_instance.files.free_space import FreeSpace
from db_instance.files.inode import Content, Inode
from db_instance.files.pages import Pages, Run, get_all
from db_instance.files.temporary_file import TemporaryFile, TemporarySpace
from volume.ids import LSN_ZERO, Lsn, PageNumber

_OPERATIONS_MAX: Final = 100
"""The most operations in one commit. Each changes a few pages, so a commit has at most 1 MiB of metadata."""

_OBJECTS_MAX: Final = 4096
"""The objects of a file take 1.6 KB, and its packed inode 0.2 KB. Python rarely returns the memory of small objects."""

_PACKED_EXTENTS_MAX: Final = 16
"""An inode with this many extents has them in its own page, so unpacking it reads nothing."""


@dataclass(slots=True)
class NextCommit:
    """The pages of a commit that is not made yet, and the pages that it frees."""

    pages: dict[PageNumber, bytes]
    freed: list[Run]
    has_metadata: bool


class Inodes:
    """The inode cache. It tracks changed metadata, and assembles it into commits."""

    def __init__(self, pages: Pages, space: FreeSpace, block_pages: int) -> None:
        self._block_pages = block_pages
        self._pages = pages
        self._space = space
        self._temporary = TemporarySpace()
        self._inodes: dict[int, Inode] = {}
        self._packed: dict[int, bytes] = {}
        """For each packed inode: one byte for its purpose, and the beginning of its page."""
        self._changed: dict[int, Inode] = {}
        self._touched: dict[int, Inode] = {}
        """Inodes of which a write has changed only the times. fdatasync need not commit them."""
        self._operations = 0
        """The number of operations since the last commit was assembled."""
        self.other_pages: dict[PageNumber, bytes] = {}
        """Pages that the next commit must also contain."""
        self._waiting: deque[NextCommit] = deque()
        self.waiting_pages = 0
        """The number of pages in the commits that wait to be taken."""
        self._unused: dict[int, Inode] = {}
        """Inodes that no program uses, and that stay in memory only until their changes are committed."""
        self.lsn: Lsn = LSN_ZERO
        """The last commit that contains metadata, or content of a file that is no longer in memory."""

    @property
    def has_changes(self) -> bool:
        """True if the next sync of any file would commit metadata."""
        return bool(self._changed or self._waiting or self._space.changed)

    def inode(self, ino: int) -> Inode:
        inode = self._inodes.get(ino) or self.known(ino)
        return inode or self._load(ino, get_all(self._pages, [PageNumber(ino)])[0])

    def load_together(self, ino: int, others: Iterable[int]) -> None:
        """If this inode must be read from storage, read the others at the same time."""
        if self.known(ino) is None and self._pages.get(PageNumber(ino)) is None:
            absent = (each for each in others if each not in self._inodes and each not in self._packed)
            get_all(self._pages, [PageNumber(each) for each in absent])

    def known(self, ino: int) -> Inode | None:
        """Return the inode if it is in memory."""
        inode = self._inodes.get(ino)
        if inode is None and (packed := self._packed.pop(ino, None)):
            inode = self._load(ino, packed[1:])
            inode.purpose = Purpose(packed[0])
        return inode

    def holds(self, inode: Inode) -> bool:
        """Return False once the inode was deleted, or was released or packed without any changes."""
        return self._inodes.get(inode.ino) is inode

    def new_content(self, mode: int, *, is_temporary: bool = False) -> Content:
        if stat.S_ISDIR(mode):
            return Directory(Body(), [])
        if is_temporary:
            return TemporaryFile(self._pages, self._space, self._temporary)
        return (
            RegularFile(Body(), self._pages, self._space, self._block_pages) if stat.S_ISREG(mode) else Body()
        )

    def add(self, inode: Inode) -> None:
        self._inodes[inode.ino] = inode
        self.change(inode)

    def change(self, inode: Inode) -> None:
        """Include this inode in the next commit."""
        self._changed[inode.ino] = inode

    def is_changed(self, inode: Inode) -> bool:
        return inode.ino in self._changed

    def touch(self, inode: Inode) -> None:
        """Record that a write has changed the inode's times. A later commit will contain them."""
        self._touched[inode.ino] = inode

    def change_touched(self, inode: Inode) -> None:
        if inode.ino in self._touched:
            self.change(inode)

    def change_all_touched(self) -> None:
        """Include the changed times of all inodes in the next commit, except for files whose content is still to be
        synced."""
        for inode in list(self._touched.values()):
            if not (isinstance(inode.content, RegularFile) and inode.content.has_changes):
                self.change(inode)
                self.end_operation()

    def remove(self, inode: Inode) -> None:
        """Remove an inode that was deleted, released or packed."""
        del self._inodes[inode.ino]
        self._changed.pop(inode.ino, None)
        self._touched.pop(inode.ino, None)
        self._unused.pop(inode.ino, None)

    def use(self, ino: int) -> Inode:
        """Return the inode, and keep it in memory until it is released."""
        inode = self.inode(ino)
        self._unused.pop(ino, None)
        return inode

    def release(self, inode: Inode) -> None:
        """Drop the inode from memory. If it has uncommitted changes, `trim` does that later."""
        if isinstance(inode.content, TemporaryFile):
            return  # its extents exist only in memory
        if self._waiting or not self._is_clean(inode):
            self._unused[inode.ino] = inode
        else:
            self._drop(inode)

    def trim(self) -> None:
        """Release the inodes that had to wait for a commit, and pack the oldest ones."""
        unused, self._unused = self._unused, {}
        for inode in unused.values():
            if inode.links:  # else it has become an orphan, and `Names.forget` must find it
                self.release(inode)
        excess = max(0, len(self._inodes) - _OBJECTS_MAX)
        for inode in list(islice(filter(self._may_pack, self._inodes.values()), excess)):
            self._packed[inode.ino] = bytes([inode.purpose.value]) + inode.encode_short()
            self._drop(inode)

    def _may_pack(self, inode: Inode) -> bool:
        return (
            type(inode.content) is RegularFile
            and inode.links > 0
            and inode.purpose in (Purpose.TABLE, Purpose.OTHER)
            and len(inode.body.extents) <= _PACKED_EXTENTS_MAX
            and inode.ino not in self._unused
            and self._is_clean(inode)
        )

    def _is_clean(self, inode: Inode) -> bool:
        has_content = isinstance(inode.content, RegularFile) and inode.content.has_changes
        return not (has_content or inode.ino in self._changed or inode.ino in self._touched)

    def _drop(self, inode: Inode) -> None:
        if isinstance(inode.content, RegularFile):
            self.lsn = max(self.lsn, inode.content.lsn)
        self.remove(inode)

    def end_operation(self) -> None:
        """Count a finished operation. After _OPERATIONS_MAX of them, queue a commit of their changes."""
        self._operations += 1
        if self._operations >= _OPERATIONS_MAX:
            self._waiting.append(self.collect({}))
            self.waiting_pages += len(self._waiting[-1].pages)

    def take_waiting(self) -> NextCommit | None:
        if not self._waiting:
            return None
        self.waiting_pages -= len(self._waiting[0].pages)
        return self._waiting.popleft()

    def collect(self, data: dict[PageNumber, bytes]) -> NextCommit:
        """Assemble a commit of this data and all changed metadata."""
        assert not self._waiting or not data
        if not self._changed and not self._space.changed:
            return NextCommit(data, [], has_metadata=False)
        for inode in self._changed.values():
            if isinstance(inode.content, Directory):
                data.update(inode.content.take(self._space))
            data[PageNumber(inode.ino)] = inode.encode()
            self._touched.pop(inode.ino, None)
        self._changed.clear()
        self._operations = 0
        data.update(self.other_pages)
        self.other_pages.clear()
        data.update(self._space.take_bitmaps())
        return NextCommit(data, self._space.take_freed(), has_metadata=True)

    def _load(self, ino: int, data: bytes) -> Inode:
        inode = Inode.decode(ino, data)
        inode.content = self._load_content(inode)
        self._inodes[ino] = inode
        return inode

    def _load_content(self, inode: Inode) -> Content:
        if inode.is_temporary:
            return self.new_content(inode.mode, is_temporary=True)
        if stat.S_ISDIR(inode.mode):
            return Directory.load(self._load_body(inode), self._pages)
        if stat.S_ISREG(inode.mode):
            return RegularFile(self._load_body(inode), self._pages, self._space, self._block_pages)
        return inode.content

    def _load_body(self, inode: Inode) -> Body:
        body = Body.load(inode.body.stored, self._pages)
        # A commit may free some of these pages, and cannot wait for a bitmap to be read.
        if extent_pages := body.extent_pages():
            self._space.load(extent_pages)
        return body
