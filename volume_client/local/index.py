"""Which pages the local cache has, and a hash of each. Pure.

The cache's file is a row of slots, and page n can only lie in slot n % slots. So neighbouring pages are read in one piece,
and a volume that is smaller than the cache fits as a whole. A page that was used lately keeps its slot against one other
page.

A saved index says: "at this LSN of this volume, these pages had these hashes". That stays true whatever happens to the
file of pages, so nothing is ever synced. The hash is XXH3: a page that contains its own crc32c, as pg_control does, has
the same crc32c in every version.

    u64 hash of the rest, u32 format, u32 slots, u64 volume, u64 first_opened_us, u64 lsn,
    u32 tag of each slot up to the last one used, u64 hash of each of these slots

The tag of page n is n // slots + 1, and that of an unused slot is 0.
"""

import struct
from array import array
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest as hash_of

from volume.ids import LSN_ZERO, Lsn, VolumeId
from volume.limits import PAGE_SIZE_BYTES
from volume_client import native_pages

INDEX_FORMAT: Final = 2
"""1: it stored page numbers of 32 bits instead of tags."""

_HASH: Final = struct.Struct("<Q")
_HEAD: Final = struct.Struct("<IIQQQ")
_SLOT_BYTES: Final = 4 + 8


class CacheStamp(NamedTuple):
    """The moment for which an index is true."""

    volume: VolumeId
    first_opened_us: int
    """Tells apart the volumes of different clusters that have the same number. 0 if it is not known."""
    lsn: Lsn

    def may_precede(self, now: "CacheStamp") -> bool:
        """Is this the same volume, at the same or an earlier LSN?"""
        same = self.volume == now.volume and self.first_opened_us == now.first_opened_us != 0
        return same and self.lsn <= now.lsn


NO_STAMP: Final = CacheStamp(VolumeId(0), 0, LSN_ZERO)


def hash_pages(data: bytes | memoryview) -> bytes:
    """The hash of each page, in 8 bytes."""
    if native_pages.native:
        return native_pages.native.hash_pages(data)
    view, starts = memoryview(data), range(0, len(data), PAGE_SIZE_BYTES)
    return array("Q", [hash_of(view[at : at + PAGE_SIZE_BYTES]) for at in starts]).tobytes()


class CacheIndex:
    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0
        """How many slots have a page."""
        self._tags = array("I")
        self._hashes = array("Q")
        self._used = bytearray()
        """By slot: 1 if its page was stored or read since another page last wanted the slot."""

    def offset_of(self, page: int) -> int:
        return page % self.slots * PAGE_SIZE_BYTES

    def runs_of(self, pages: Sequence[int]) -> Iterator[range]:
        """Split ascending pages into runs that lie in neighbouring slots."""
        at = 0
        while at < len(pages):
            first = pages[at]
            count = min(len(pages) - at, self.slots - first % self.slots)
            if pages[at + count - 1] != first + count - 1:
                count = next(step for step in range(count) if pages[at + step] != first + step)
            yield range(first, first + count)
            at += count

    def has(self, run: range) -> bool:
        """Are all these pages here, in neighbouring slots?"""
        slot = run.start % self.slots
        return self._tags[slot : slot + len(run)] == self._tags_of(run)

    def has_any(self, run: range) -> bool:
        turn, slot = divmod(run.start, self.slots)
        if slot + len(run) > self.slots:
            return bool(self.among(run))
        return turn + 1 in self._tags[slot : slot + len(run)]

    def _tags_of(self, run: range) -> "array[int]":
        return array("I", [run.start // self.slots + 1]) * len(run)

    def among(self, pages: Iterable[int]) -> list[int]:
        """Those of the pages that are here."""
        here, slots, end = self._tags, self.slots, len(self._tags)
        return [page for page in pages if (slot := page % slots) < end and here[slot] == page // slots + 1]

    def confirms(self, run: range, data: bytes | memoryview) -> bool:
        """Is this the content of pages that are here? Then they count as used."""
        slot = run.start % self.slots
        if hash_pages(data) != self._hashes[slot : slot + len(run)].tobytes():
            return False
        self._used[slot : slot + len(run)] = b"\1" * len(run)
        return True

    def admit(self, run: range, data: bytes) -> bool:
        """Give slots to a run of `runs_of`. False if other pages keep the slots this time."""
        first = run.start % self.slots
        slots = slice(first, first + len(run))
        if (more := slots.stop - len(self._tags)) > 0:
            self._tags.frombytes(bytes(4 * more))
            self._hashes.frombytes(bytes(8 * more))
            self._used += bytes(more)
        if 1 in self._used[slots]:
            self._used[slots] = bytes(len(run))
            return False
        self.count += self._tags[slots].count(0)
        self._tags[slots] = self._tags_of(run)
        self._hashes[slots] = array("Q", hash_pages(data))
        self._used[slots] = b"\1" * len(run)
        return True

    def forget(self, pages: Iterable[int]) -> None:
        """Each page may be named only once."""
        for page in self.among(pages):
            slot = page % self.slots
            self._tags[slot] = self._used[slot] = 0
            self.count -= 1

    def encode(self, stamp: CacheStamp) -> list[bytes]:
        """The parts of the file."""
        rest = b"".join([_HEAD.pack(INDEX_FORMAT, self.slots, *stamp), self._tags, self._hashes])
        return [_HASH.pack(hash_of(rest)), rest]

    @classmethod
    def decode(cls, data: bytes, slots: int) -> tuple["CacheIndex", CacheStamp]:
        """An index that is damaged, or has another format or number of slots, gives an empty one."""
        index, rest = cls(slots), memoryview(data)[_HASH.size :]
        length, odd = divmod(len(rest) - _HEAD.size, _SLOT_BYTES)
        if odd or not 0 <= length <= slots or _HASH.unpack_from(data)[0] != hash_of(rest):
            return index, NO_STAMP
        version, its_slots, *stamp = _HEAD.unpack_from(rest)
        if (version, its_slots) != (INDEX_FORMAT, slots):
            return index, NO_STAMP
        index._tags.frombytes(rest[_HEAD.size : _HEAD.size + 4 * length])
        index._hashes.frombytes(rest[_HEAD.size + 4 * length :])
        index._used = bytearray(length)
        index.count = length - index._tags.count(0)
        return index, CacheStamp(*stamp)
