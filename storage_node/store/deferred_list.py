"""A file deferred/<volume>-<n>, which lists the deferred segments (deferral.py) that one request has created.

The list only shrinks, and the file is removed with its last entry. A segment's manifest overrides its entry.

A list has two copies of its content. If both are damaged, the node starts without those segments, and the
control plane replaces them.
"""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from runtime.files.disk import Disk
from storage_node.store.manifest import decode_membership, encode_members, has_more_slots
from storage_node.store.two_copies import decode_either, encode_twice
from volume.errors import CorruptRecord, UnknownFormat
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.quorum_set import QuorumSet
from volume.timeline import Timeline

DEFERRED: Final = "deferred"
DEFERRED_FORMAT: Final = 2
"""In format 1, a member has one slot. It is still written where that suffices."""


class VolumeStart(NamedTuple):
    """The first state of the listed segments. Unless they belong to a fork, the LSN is 0 and the timeline is empty."""

    volume: VolumeId
    lsn: Lsn
    timeline: Timeline
    memberships: Sequence[QuorumSet]


class DeferredEntry(NamedTuple):
    """One segment. It has the content of the source's segment as of `source_lsn`, as in a SegmentOrigin."""

    group: GroupId
    membership: int
    """An index into `VolumeStart.memberships`."""
    end: Lsn
    """The last inherited record. With 0, the segment starts empty, and the other fields mean nothing."""
    source: VolumeId
    source_lsn: Lsn
    source_epoch: Epoch


class DeferredList:
    """One such file. `entries` has every entry that may be on the disk."""

    def __init__(self, disk: Disk, name: str, start: VolumeStart, entries: Iterable[DeferredEntry]) -> None:
        self.start: Final = start
        self.entries = {each.group: each for each in entries}
        self._disk = disk
        self._path = f"{DEFERRED}/{name}"
        self._lock = asyncio.Lock()

    @classmethod
    def load(cls, disk: Disk, name: str) -> "DeferredList":
        """Read the file. Raises CorruptRecord, UnknownFormat, OSError."""
        path = f"{DEFERRED}/{name}"
        if (fields := decode_either(_read(disk, path))) is None:
            raise CorruptRecord(f"open {path}: both copies are damaged")
        if fields["format"] not in (1, DEFERRED_FORMAT):
            raise UnknownFormat(
                f"open {path}: format {fields['format']}, this release knows {DEFERRED_FORMAT}"
            )
        timeline = Timeline.decode(bytes.fromhex(fields["timeline"]))
        memberships = [decode_membership(*each) for each in fields["memberships"]]
        start = VolumeStart(fields["volume"], fields["lsn"], timeline, memberships)
        return cls(disk, name, start, map(DeferredEntry._make, fields["segments"]))

    async def store(self, without: Collection[GroupId] = ()) -> None:
        """Make the list durable, without these groups. Do not cancel this. Raises OSError."""
        async with self._lock:
            if kept := {group: each for group, each in self.entries.items() if group not in without}:
                await self._disk.replace(self._path, self._encode(kept.values()))
            else:
                self._disk.remove(self._path)
                await self._disk.sync_folder(DEFERRED)
            self.entries = kept

    async def check(self, repair: Callable[[str, Awaitable[None]], Awaitable[None]]) -> None:
        """Verify the file. Pass a problem and its corrective write to `repair`, which awaits it."""
        async with self._lock:
            content = self._encode(self.entries.values())
            try:
                problem = (
                    "" if _read(self._disk, self._path) == content else "it differs from what was written"
                )
            except OSError as error:
                problem = str(error)
            if problem and self.entries:
                await repair(f"file {self._path}: {problem}", self._disk.replace(self._path, content))

    def _encode(self, entries: Iterable[DeferredEntry]) -> bytes:
        return encode_twice(
            {
                "format": DEFERRED_FORMAT if any(map(has_more_slots, self.start.memberships)) else 1,
                "volume": self.start.volume,
                "lsn": self.start.lsn,
                "timeline": self.start.timeline.encode().hex(),
                "memberships": [[each.epoch, encode_members(each)] for each in self.start.memberships],
                "segments": list(entries),
            }
        )


def _read(disk: Disk, path: str) -> bytes:
    """Return the file's content, or nothing if it has bad sectors."""
    try:
        return disk.read_all(path)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return b""
