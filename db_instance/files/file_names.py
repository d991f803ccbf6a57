"""What the file system and the mount must know about an engine's files. Pure."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple


class Purpose(Enum):
    """What an engine uses a file for."""

    OTHER = auto()
    LOG = auto()
    """The redo log. Transactions wait for writes to such a file, so these writes never wait for other files."""
    SECOND_LOG = auto()
    """A second log that transactions wait for, such as MySQL's binary log."""
    TABLE = auto()
    """When space is short, only such a file is refused growth. A statement then fails; with any other file the
    engine would stop."""
    SYSTEM = auto()
    """Blocks like a table's, such as MySQL's undo logs, in a file that is never refused growth."""


TABLES: Final = (Purpose.TABLE, Purpose.SYSTEM)


@dataclass(slots=True)
class WrittenIndexes:
    """What the file system and the engine tell each other about indexes, whose IDs only grow (`FileNames.index_of`)."""

    newest: int = 0
    """The highest ID in a written block. The file system sets it."""
    built_below: int = 0
    """The indexes with lower IDs are built, so all further changes to them are logged. The engine sets it. While it is
    0, a log overtakes nothing."""


class FileNames(NamedTuple):
    """An engine's block size, and the rules by which its files are classified and committed."""

    block_bytes: int
    """The engine writes blocks of this size. No commit contains half of one."""
    purpose: Callable[[Purpose, bytes], Purpose]
    """Returns the purpose of a file or directory, from its parent's purpose and its own name."""
    is_temporary: Callable[[bytes], bool]
    """True for the name of a file that the engine never syncs, and deletes at the next start."""
    order: tuple[Purpose, ...] = ()
    """The commit order. A write to a file of one of these purposes is committed only with or after all earlier
    writes to files of the preceding purposes, so one sync covers them all. `index_of` has the exception.

    If tables precede a log, the fdatasync of a table that has kept its size is only a write barrier: its content is
    committed with the next log, or by the background flush. The engine must write to its log before it relies on
    such a sync."""
    ends_whole: Callable[[int, bytes], bool] = lambda offset, data: False
    """True if a write is certainly complete, although it ends inside a block."""
    must_grow: Callable[[bytes], bool] = lambda head: False
    """True for a table that the engine would corrupt if it were refused growth. `head` is the file's first page."""
    recycled_in: tuple[bytes, ...] = ()
    """The path of the directory in which the engine keeps old log files for reuse; empty if it has none."""
    is_recycled: Callable[[bytes, int, bytes], bool] = lambda name, size, head: False
    """True if the engine will never read a file's current content. `head` is the file's first page."""
    is_shared: Callable[[bytes], object] | None = None
    """True for the path of a file whose blocks a reader's replay changes as the writer does, and that a checkpoint
    syncs (overlay/rebase.py). None if the engine's readers have no such files."""
    index_of: Callable[[int, bytes], int | None] = lambda offset, data: None
    """For a write of whole blocks of indexes: the highest of their IDs, where undo logs count as 0. None for any other
    write. Once that index is built, the logs may overtake the write (commit_order.py)."""
    log_header_bytes: int = 0
    """A write to this first part of a redo file may record a checkpoint, so it overtakes nothing."""
