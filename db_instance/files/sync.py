"""What must be committed so that a file, a directory or all names are durable.

    while (pages := sync.take()) is not None:
        sync.committed(volume.commit(pages))      # in the same turn of the event loop
    await volume.durable(sync.lsn)

Between two of these commits, programs may continue to write, the file may be truncated or deleted, and other syncs,
also of the same file, may take pages.
"""

from collections.abc import Iterable
from itertools import chain

from db_instance.files.file import RegularFile
from db_instance.files.file_names import TABLES
from db_instance.files.free_space import FreeSpace
from db_instance.files.inode import Inode
from db_instance.files.inodes import Inodes, NextCommit
from db_instance.files.new_blocks import PORTION_PAGES
from volume.ids import LSN_ZERO, Lsn, PageNumber


class Sync:
    """One sync in progress: the sequence of commits that makes a file, or only metadata, durable."""

    __slots__ = (
        "_commit",
        "_earlier",
        "_file",
        "_inode",
        "_inodes",
        "_space",
        "_taken",
        "_times",
        "loaded_pages",
        "table_pages",
    )

    def __init__(
        self,
        inodes: Inodes,
        space: FreeSpace,
        inode: Inode | None,
        earlier: Iterable[Iterable[Inode]] = (),
        *,
        times: bool = False,
    ) -> None:
        """`earlier` are live views of the files whose frozen content must be committed first, in this order.

        With `times`, the sync also commits the times of the file's last write.
        """
        self._times = times
        self._earlier = earlier
        self._taken: list[RegularFile] = []
        self._inodes = inodes
        self._space = space
        self._inode = inode
        self._file = inode.content if inode is not None and isinstance(inode.content, RegularFile) else None
        self._commit: NextCommit | None = None
        self.table_pages: list[PageNumber] = []
        """Those of the pages that `take` has returned last which are blocks of tables."""
        self.loaded_pages: list[PageNumber] = []
        """Those of them that a bulk load has written."""

    @property
    def lsn(self) -> Lsn:
        """The LSN that must be durable for the sync to be complete, once `take` has returned None."""
        return max(self._inodes.lsn, self._file.lsn if self._file is not None else LSN_ZERO)

    def take(self) -> dict[PageNumber, bytes] | None:
        """Return the pages of the next commit, at most about 1 MiB; None if everything is committed."""
        assert self._commit is None, "the pages taken before were not committed"
        self.table_pages, self.loaded_pages = [], []
        commit = self._inodes.take_waiting() or self._inodes.collect(self._take_data())
        if not commit.pages:
            return None
        self._commit = commit
        return commit.pages

    def committed(self, lsn: Lsn) -> None:
        """Record that the pages that `take` has returned are in the commit with this LSN."""
        commit, self._commit = self._commit, None
        assert commit is not None, "no pages were taken"
        if commit.has_metadata:
            self._inodes.lsn = lsn
            if commit.freed:
                self._space.free_after(lsn, commit.freed)
        if self._file is not None:
            self._file.lsn = lsn
        while self._taken:
            self._taken.pop().lsn = lsn

    def _take_data(self) -> dict[PageNumber, bytes]:
        data: dict[PageNumber, bytes] = {}
        for inode in chain(*self._earlier) if self._earlier else ():
            file = inode.content
            if isinstance(file, RegularFile) and file.has_frozen and self._inodes.holds(inode):
                data.update(self._take_portion(inode, file))
                self._taken.append(file)
                if len(data) >= PORTION_PAGES:  # else this file has no more
                    return data
        if self._inode is not None and self._file is not None and self._inodes.holds(self._inode):
            data.update(self._take_portion(self._inode, self._file))
            if self._times:  # not earlier, or the inode would be committed both before and with its content
                self._times = False
                self._inodes.change_touched(self._inode)
        return data

    def _take_portion(self, inode: Inode, file: RegularFile) -> dict[PageNumber, bytes]:
        data = file.take()
        if inode.purpose in TABLES:
            self.table_pages += data
            self.loaded_pages += file.loaded
        if file.body.changed:
            data.update(file.body.store(self._space))
            self._inodes.change(inode)
        return data
