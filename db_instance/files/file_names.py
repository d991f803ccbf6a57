"""What the files and the mount must know about an engine's files. Pure."""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple


class Purpose(Enum):
    OTHER = auto()
    LOG = auto()
    """Transactions wait for writes to such a file. So these writes never wait for other files."""
    SECOND_LOG = auto()
    """Another such file: MySQL's binary log."""
    TABLE = auto()
    """When room is short, only such a file may not grow. Then a statement fails; with any other file the engine stops."""


class FileNames(NamedTuple):
    block_bytes: int
    """The engine writes blocks of this size. No commit contains half of one."""
    purpose: Callable[[Purpose, bytes], Purpose]
    """Of a file or folder, from the purpose of its parent and its own name."""
    is_temporary: Callable[[bytes], bool]
    """The engine never syncs a file of this name, and deletes it at the next start."""
    order: tuple[Purpose, ...] = ()
    """What is written to a file of one of these purposes is committed only with or after all earlier writes to the files of
    the purposes before it. So one sync covers them all."""
    ends_whole: Callable[[int, bytes], bool] = lambda offset, data: False
    """Is this write certainly complete, although it ends inside a block?"""
    recycled_in: tuple[bytes, ...] = ()
    """The path of the folder in which the engine keeps old log files to reuse them; empty if it has none."""
    is_recycled: Callable[[bytes, int, bytes], bool] = lambda name, size, head: False
    """Will the engine never read this file's present content? `head`: the file's first page."""
