"""Prepares grants for the writer's fast path, and applies its reports (runtime/fast_path.py).

A grant has a window into each of the engine's log files: the pages from the current write position on. A run of the
fast path serves writes and reads within the windows. At an fdatasync, it commits what was written to that file and
to the windows before it, sends each protection group's frame to its chosen storage nodes, and answers when all have
acknowledged. Only one commit is in flight at a time.

A request that does not fit stops the run. The general path serves it, and completes a commit that is in flight.

The confirmations of heartbeats do not end a run, and Python gets them afterwards. A lease counts from the
sending of its heartbeat, so that delay cannot lengthen it.

A run may begin while earlier commits are not durable. A node acknowledges only a log without gaps, so those of the
same protection group are durable when the run's first commit is. With several groups, the run only sends its commit,
and Python answers the engine when the VDL has reached it.
"""

from contextlib import suppress
from itertools import takewhile
from typing import Final, NamedTuple

from db_instance.files import FileSystem, PagesMissing, VolumeTooSmall
from db_instance.files.file import RegularFile
from db_instance.files.file_names import Purpose
from db_instance.files.inode import Inode
from db_instance.files.pages import PAGE
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.limits import KIB
from volume_client.writing.fast_log import FastLog, LogGrant, LogReport

_WINDOW_PAGES: Final = 64
_WINDOW_PAGES_MIN: Final = 16
_PREALLOCATED_PAGES: Final = 128
"""A run cannot allocate pages, so this many are preallocated when a log's write position approaches a hole."""

_COMMIT_PAGES_MAX: Final = 15
"""A frame with more pages may be too large for the storage nodes' fast path."""

_RUN_BYTES_MAX: Final = 128 * KIB

_LOGS: Final = (Purpose.LOG, Purpose.SECOND_LOG)


class KnownPage(NamedTuple):
    """A page whose committed and uncommitted content is handed to the fast path."""

    page: PageNumber
    lsn: Lsn
    """The LSN of the committed content; 0 if the next record must hold the whole page."""
    committed: bytes | None
    written: bytes | None
    """Content that no commit contains yet."""


class Window(NamedTuple):
    """The part of a log file that the fast path may read and write."""

    ino: int
    offset: int
    pages: list[PageNumber]
    """The pages that hold the file from `offset` on."""
    known: list[KnownPage]
    """Those of `pages` whose content is known, and the inode's page. Pages beyond the file's end are zeros."""
    size: int
    committed_size: int
    inode: bytes | None
    """The inode's page, in which a commit sets the new size. None: the file may not grow."""


class CommitGrant(NamedTuple):
    """Everything that one run of the fast path may use, and its limits."""

    log: LogGrant
    windows: list[Window]
    commit_alignment: int
    """A write that ends at a multiple of this is committed at once, so storage works while the kernel passes on the
    fdatasync. 0: only an fdatasync commits."""
    commit_pages_max: int
    log_bytes_max: int
    """No commit begins once the run has produced this much log."""


class WindowReport(NamedTuple):
    """What a run of the fast path has changed in one window."""

    written: list[tuple[PageNumber, bytes]]
    """All content that is not committed yet."""
    size: int
    committed_size: int
    write_end: int
    """The end offset of the last write; 0 if there was none."""


class FastCommit:
    """Builds grants from the state of the file system and the log, and updates both with the result of each run."""

    def __init__(self, tree: FileSystem, log: FastLog) -> None:
        self._tree = tree
        self._log = log
        self._block_bytes = tree.file_names.block_bytes
        self._header_pages = -(-tree.file_names.log_header_bytes // PAGE)
        """No window has these pages of a redo file, because only the general path commits tables before them."""
        self._positions: dict[Purpose, tuple[int, int]] = {}
        """For each kind of log: the file that was written last, and the offset of the last byte written."""

    def on_written(self, ino: int, end: int) -> None:
        """Record that a write to a log file has ended at this offset."""
        self._positions[self._tree.purpose_of(ino)] = ino, end - 1

    def grant(self, ino: int, offset: int | None) -> CommitGrant | None:
        """Return a grant for a write to this log file or, without an offset, for its fdatasync. None if the general
        path must serve the request."""
        if not self._log.is_open:
            return None
        positions = dict(self._positions)
        if offset is not None:
            positions[self._tree.purpose_of(ino)] = ino, offset
        logs = [
            positions[purpose]
            for purpose in _LOGS
            if purpose in positions and self._tree.purpose_of(positions[purpose][0]) is purpose
        ]
        inos = [each for each, _ in logs]
        if ino not in inos or not self._tree.syncs_need_only(inos):
            return None
        windows = []
        for each, position in logs:
            if (window := self._window(each, position)) is None:
                return None
            windows.append(window)
        used = [each.pages[0] for each in windows] + [each.ino for each in windows if each.inode]
        if (log := self._log.grant(set(map(self._log.group_of, used)))) is None:
            return None
        alignment = 0 if self._tree.file_names.order or log.end.follows_other_groups else self._block_bytes
        return CommitGrant(log, windows, alignment, _COMMIT_PAGES_MAX, _RUN_BYTES_MAX)

    def holds(self, grant: CommitGrant) -> bool:
        """Return True if the run may continue after the general path has served a read or write of a file that is
        not a log."""
        return self._tree.syncs_need_only([window.ino for window in grant.windows])

    def _window(self, ino: int, position: int) -> Window | None:
        inode = self._tree.inode_in_memory(ino)
        if inode is None or inode.is_temporary or not isinstance(file := inode.content, RegularFile):
            return None
        if (written := file.written_blocks()) is None:
            return None
        current = position // self._block_bytes * self._block_bytes // PAGE
        start = self._header_pages if inode.purpose is Purpose.LOG else 0
        current = max(current, start)
        if (first := min([current, *written])) < start:
            return None
        pages = self._in_one_group(self._pages(inode, file, first))
        if not pages or any(block >= first + len(pages) for block in written):
            return None
        grows = file.body.size < (first + len(pages)) * PAGE or file.size != file.body.size
        blocks = {*range(current, min(current + self._block_bytes // PAGE, first + len(pages))), *written}
        known = [self._known(pages[block - first], written.get(block)) for block in sorted(blocks)]
        if grows:
            known.append(self._known(PageNumber(ino), None))
        return Window(
            ino, first * PAGE, pages, known, file.size, file.body.size, inode.encode() if grows else None
        )

    def _pages(self, inode: Inode, file: RegularFile, first: int) -> list[PageNumber]:
        """Return the pages of a window; none if the general path must first allocate or move pages."""
        pages, space = file.pages_from(first, _WINDOW_PAGES), self._tree.space
        end = first + _PREALLOCATED_PAGES
        if inode.purpose is not Purpose.SECOND_LOG:  # only MySQL's binary log grows while it is used
            end = min(end, file.size // PAGE)
        if len(pages) < min(_WINDOW_PAGES_MIN, end - first):
            self._preallocate(inode.ino, first, end)
            return []
        return [] if pages and space.is_far(max(pages)) and space.has_room_to_move(len(pages)) else pages

    def _preallocate(self, ino: int, first: int, end: int) -> None:
        try:
            with suppress(PagesMissing, OSError):
                self._tree.preallocate(ino, first, end)
        except (
            VolumeTooSmall
        ) as small:  # the general path needs fewer pages, so it would not grow the volume yet
            self._tree.space.size_pages = self._log.grow_soon(small.pages)

    def _in_one_group(self, pages: list[PageNumber]) -> list[PageNumber]:
        """Return the pages before the first one that lies in another protection group."""
        group_of = self._log.group_of
        if not pages or group_of(min(pages)) == group_of(max(pages)):
            return pages
        return list(takewhile(lambda page: group_of(page) == group_of(pages[0]), pages))

    def _known(self, page: PageNumber, written: bytes | None) -> KnownPage:
        lsn, committed = self._log.version_of(page) or (LSN_ZERO, None)
        return KnownPage(page, lsn, committed, written)

    def book(self, grant: CommitGrant, log: LogReport, windows: list[WindowReport]) -> None:
        for window, (written, size, committed_size, write_end) in zip(grant.windows, windows, strict=True):
            first = window.offset // PAGE
            blocks = {first + window.pages.index(page): data for page, data in written}
            lsn = log.last_lsn if log.commit_sizes else LSN_ZERO
            self._tree.on_fast_path(window.ino, blocks, size, committed_size, write_end, lsn)
            if write_end:
                self.on_written(window.ino, write_end)
        self._log.book(grant.log, log)

    def abandon(self, error: Exception) -> None:
        self._log.abandon(error)
