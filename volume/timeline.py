"""A timeline records which ranges of LSNs are valid. Recovery annuls the incomplete tail of the log.

    bytes: u16 format, u16 zero, u32 count, u64 epoch, then count x (u64 after, u64 up_to), crc32c

A range (after, up_to] holds the LSNs above `after`, up to and including `up_to`. A timeline supersedes every timeline
of a lower epoch. Each crash adds a range for good, so no lookup scans them all.
"""

import struct
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import chain, starmap
from operator import itemgetter, lt
from typing import Final

from volume.errors import CorruptRecord, UnknownFormat
from volume.ids import Epoch, Lsn
from volume.page import checksum

TIMELINE_FORMAT: Final = 1
_HEAD: Final = struct.Struct("<HHIQ")
_RANGE: Final = struct.Struct("<QQ")
_CRC: Final = struct.Struct("<I")
_AFTER: Final = itemgetter(0)
_UP_TO: Final = itemgetter(1)


@dataclass(frozen=True)
class Timeline:
    """The LSN ranges that recoveries have annulled up to an epoch (Aurora's truncation ranges)."""

    epoch: Epoch
    annulled: tuple[tuple[Lsn, Lsn], ...] = ()
    """The invalid ranges (after, up_to], ascending and disjoint."""

    def __post_init__(self) -> None:
        assert _are_ascending(self.annulled)

    def counts(self, lsn: Lsn) -> bool:
        """Return whether the LSN is valid, that is, outside all annulled ranges."""
        annulled = self.annulled
        if not annulled or lsn > annulled[-1][1]:
            return True
        at = bisect_left(annulled, lsn, key=_UP_TO)
        return lsn <= annulled[at][0]

    def counts_all(self, first: Lsn, last: Lsn) -> bool:
        """Return whether all LSNs from `first` to `last` are valid."""
        annulled = self.annulled
        if not annulled or first > annulled[-1][1]:
            return True
        return last <= annulled[bisect_left(annulled, first, key=_UP_TO)][0]

    def kept(self, first: Lsn, last: Lsn) -> list[tuple[Lsn, Lsn]]:
        """Return the valid parts of the inclusive range first..last."""
        parts = []
        start = bisect_left(self.annulled, first, key=_UP_TO)
        for after, up_to in self.annulled[start : bisect_left(self.annulled, last, key=_AFTER)]:
            if first <= after:
                parts.append((first, after))
            first = Lsn(up_to + 1)
        if first <= last:
            parts.append((first, last))
        return parts

    def skip(self, lsn: Lsn) -> Lsn:
        """Return the end of the annulled range that contains the LSN or begins right after it, or else the LSN itself."""
        annulled, at = self.annulled, bisect_right(self.annulled, lsn, key=_UP_TO)
        while at < len(annulled) and annulled[at][0] <= lsn:
            lsn, at = annulled[at][1], at + 1
        return lsn

    def annul(self, epoch: Epoch, after: Lsn, up_to: Lsn) -> "Timeline":
        """Return the timeline of `epoch`, which also annuls (after, up_to]."""
        assert epoch > self.epoch
        old = self.annulled
        start, end = bisect_left(old, after, key=_UP_TO), bisect_right(old, up_to, key=_AFTER)
        if start < end:
            after, up_to = min(after, old[start][0]), max(up_to, old[end - 1][1])
        return Timeline(epoch, (*old[:start], (after, up_to), *old[end:]))

    @cached_property
    def packed_ranges(self) -> bytes:
        """The ranges as they are encoded, and as C searches them."""
        return b"".join(starmap(_RANGE.pack, self.annulled))

    def encode(self) -> bytes:
        body = _HEAD.pack(TIMELINE_FORMAT, 0, len(self.annulled), self.epoch) + self.packed_ranges
        return body + _CRC.pack(checksum(body))

    @staticmethod
    @lru_cache(maxsize=16)  # the segments of a volume share one object
    def decode(data: bytes) -> "Timeline":
        if (
            len(data) < _HEAD.size + _CRC.size
            or checksum(data[:-4]) != _CRC.unpack_from(data, len(data) - 4)[0]
        ):
            raise CorruptRecord(f"read timeline of {len(data)} bytes: checksum differs")
        version, _, count, epoch = _HEAD.unpack_from(data)
        if version != TIMELINE_FORMAT:
            raise UnknownFormat(f"read timeline: format {version}, this release knows {TIMELINE_FORMAT}")
        if len(data) != _HEAD.size + count * _RANGE.size + _CRC.size:
            raise CorruptRecord(f"read timeline of {count} ranges: {len(data)} bytes")
        ranges = tuple(_RANGE.iter_unpack(data[_HEAD.size : -4]))
        if not _are_ascending(ranges):
            raise CorruptRecord(f"read timeline of {count} ranges: they are not ascending")
        return Timeline(Epoch(epoch), ranges)


def _are_ascending(ranges: tuple[tuple[Lsn, Lsn], ...]) -> bool:
    ends = list(chain.from_iterable(ranges))
    return ends == sorted(ends) and all(starmap(lt, ranges))


EMPTY_TIMELINE: Final = Timeline(Epoch(0))
