"""The health of a segment, and its allowed transitions. Pure."""

import errno
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from volume.errors import CorruptPage


class SegmentHealth(Enum):
    """Whether a segment works, and otherwise what kind of failure it has."""

    HEALTHY = auto()
    CORRUPT = auto()
    """Some of its layers are corrupt. It is healthy again once they are rebuilt (rebuilding.py) or replaced (copying.py)."""
    FULL = auto()
    """Its disk ran out of space. A restart of the node reloads it from the disk, which makes it healthy again."""
    FAILED = auto()
    """Its state in memory differs from that on disk. The control plane replaces the segment."""
    DROPPED = auto()
    """It is being removed. A new segment of the group may soon use its directory."""

    def may_become(self, health: "SegmentHealth") -> bool:
        return health in _MAY_BECOME[self]


_MAY_BECOME: Final[Mapping[SegmentHealth, frozenset[SegmentHealth]]] = {
    SegmentHealth.HEALTHY: frozenset(
        {SegmentHealth.CORRUPT, SegmentHealth.FULL, SegmentHealth.FAILED, SegmentHealth.DROPPED}
    ),
    SegmentHealth.CORRUPT: frozenset(
        {SegmentHealth.HEALTHY, SegmentHealth.FULL, SegmentHealth.FAILED, SegmentHealth.DROPPED}
    ),
    SegmentHealth.FULL: frozenset({SegmentHealth.DROPPED}),
    SegmentHealth.FAILED: frozenset({SegmentHealth.DROPPED}),
    SegmentHealth.DROPPED: frozenset(),
}
"""The allowed transitions. The first failure sticks, except that a corrupt segment can be repaired
or fail in a worse way."""


def health_after(error: BaseException) -> SegmentHealth:
    """Return the health of a segment after this error during a write."""
    if isinstance(error, CorruptPage):
        return SegmentHealth.CORRUPT
    return SegmentHealth.FULL if is_disk_full(error) else SegmentHealth.FAILED


def is_disk_full(error: BaseException) -> bool:
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def is_disk_error(error: BaseException | None) -> bool:
    """Return whether this is a disk error, or was caused by one."""
    if isinstance(error, OSError):
        return error.errno in (errno.EIO, errno.ENOSPC, errno.EROFS, errno.EDQUOT)
    return error is not None and is_disk_error(error.__cause__ or error.__context__)
