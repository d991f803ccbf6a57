"""What the files and the mount must know about an engine's files. Pure."""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple


class Purpose(Enum):
    OTHER = auto()
    LOG = auto()
    """Transactions wait for writes to such a file. So these writes never wait for other files."""
    AFTER_LOG = auto()
    """A second log, such as MySQL's binary log. What was written to it becomes durable only with or after all that was
    written to the LOG files before. So its sync covers both logs, and a transaction waits only once."""
    TABLE = auto()
    """When room is short, only such a file may not grow. Then a statement fails; with any other file the engine stops."""


class FileNames(NamedTuple):
    block_bytes: int
    """The engine writes blocks of this size. No commit contains half of one."""
    purpose: Callable[[Purpose, bytes], Purpose]
    """Of a file or folder, from the purpose of its parent and its own name."""
    is_temporary: Callable[[bytes], bool]
    """The engine never syncs a file of this name, and deletes it at the next start."""
