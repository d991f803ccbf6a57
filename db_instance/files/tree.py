"""The steps of the operations in names.py.

An operation first calls `prepare`, which loads inodes and ensures free pages. After that, no step fails.

An inode without a name is in a hidden directory of orphans until it is deleted. So every inode has an entry
somewhere, and after a crash the next writer finds all of them.
"""

import errno
import stat
from collections.abc import Callable
from typing import Final

from db_instance.files.directory import Directory, Entry
from db_instance.files.file import RegularFile
from db_instance.files.file_names import Purpose
from db_instance.files.free_space import ORPHANS, FreeSpace
from db_instance.files.inode import Inode
from db_instance.files.inodes import Inodes
from db_instance.files.pages import Run
from volume.ids import PageNumber

_PAGES_PER_OPERATION: Final = 4
"""The most pages that one operation needs: one for an inode, and one each for two directories and the orphans."""

_UNEMPTIED_PAGES_MAX: Final = 64 * 1024
"""At its promotion, PostgreSQL deletes the WAL files that it had kept for reuse. A clone shares their pages with
its source, so zeroing them would only take space, and new WAL reuses them first. Up to this many pages of earlier
writers' logs are therefore not zeroed."""


class Tree:
    """The primitive changes to the directory tree: add and remove entries, and delete orphans."""

    def __init__(self, space: FreeSpace, inodes: Inodes, now_ns: Callable[[], int]) -> None:
        self._space = space
        self._inodes = inodes
        self._now_ns = now_ns
        self._mounted_ns = now_ns()
        self._unemptied_pages = 0

    def directory(self, ino: int) -> Directory:
        inode = self._inodes.inode(ino)
        if not isinstance(inode.content, Directory):
            raise OSError(errno.ENOTDIR, f"inode {ino} is not a directory")
        return inode.content

    def prepare(self) -> None:
        """Load and reserve everything that an operation may need besides its own inodes."""
        self._inodes.inode(ORPHANS)
        self._space.need(_PAGES_PER_OPERATION)

    def prepare_deletion(self, inode: Inode) -> None:
        self._inodes.inode(ORPHANS)
        self._space.load([Run(PageNumber(inode.ino), 1)])
        if isinstance(inode.content, RegularFile):
            inode.content.load_for_cut()
        else:
            self._space.load(inode.body.runs())

    def new_page(self) -> PageNumber:
        """Allocate the page of a new inode. Its number will be the inode's number."""
        (run,) = self._space.allocate(1)
        return run.page

    def add_name(self, parent: int, name: bytes, inode: Inode) -> None:
        self.directory(parent).add(Entry(name, inode.ino, stat.S_IFMT(inode.mode)), self._space)
        if inode.is_directory:
            inode.parent = parent
        self._change_directory(parent, links=int(inode.is_directory))
        self._change(inode)

    def remove_name(self, parent: int, name: bytes, inode: Inode) -> None:
        self.directory(parent).remove(name)
        self._change_directory(parent, links=-int(inode.is_directory))
        self._change(inode)

    def drop_link(self, inode: Inode) -> None:
        """Decrement the inode's link count. Without a name, the inode becomes an orphan."""
        inode.links = 0 if inode.is_directory else inode.links - 1
        if not inode.links:
            entry = Entry(_orphan_name(inode), inode.ino, stat.S_IFMT(inode.mode))
            self.directory(ORPHANS).add(entry, self._space)
            self._change_directory(ORPHANS, links=0)

    def delete(self, orphan: Inode) -> None:
        if isinstance(orphan.content, RegularFile):
            orphan.content.discard()
        runs = orphan.body.runs()
        self._space.free([*runs, Run(PageNumber(orphan.ino), 1)])
        if orphan.purpose is Purpose.LOG and orphan.mtime_ns < self._mounted_ns:
            self._unemptied_pages += sum(run.length for run in runs)
            if self._unemptied_pages <= _UNEMPTIED_PAGES_MAX:
                self._space.leave_unemptied(runs)
        self.directory(ORPHANS).remove(_orphan_name(orphan))
        self._change_directory(ORPHANS, links=0)
        self._inodes.remove(orphan)

    def _change(self, inode: Inode) -> None:
        inode.ctime_ns = self._now_ns()
        self._inodes.change(inode)

    def _change_directory(self, ino: int, *, links: int) -> None:
        directory = self._inodes.inode(ino)
        directory.links += links
        directory.mtime_ns = self._now_ns()
        self._change(directory)


def _orphan_name(inode: Inode) -> bytes:
    return b"%d" % inode.ino
