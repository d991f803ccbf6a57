"""The part of an inode that says where its content is: the size and the extents.

    offset  size  field
    ------  ----  -----
         0     8  size          in bytes
         8     4  extents       how many there are
        12     2  extent_pages  0: the extents follow here; else the numbers of the pages that hold them
        14     2  is_wide       1 if one of these numbers needs more than 32 bits, else 0
        16     n  extents, or page numbers of 4 bytes each, or the target of a symbolic link

If `is_wide`, one more byte for each page number follows: its upper bits.

An extent page begins with the four bytes "6EXT"; 341 extents follow.

A body has two states. `size` and `extents` are the current state. `stored` is the state that every commit of the
inode contains, until `store` replaces it with the current one. So a commit contains a file's new size and extents
only together with the content that belongs to them.
"""

import struct
from collections.abc import Sequence
from typing import Final

from db_instance.files.extents import EXTENT_BYTES, Extents
from db_instance.files.free_space import FreeSpace
from db_instance.files.pages import LOW_BITS, PAGE, Pages, Run, get_all
from volume.errors import CorruptPage
from volume.ids import PageNumber

_HEAD: Final = struct.Struct("<QIHH")
assert _HEAD.size == 16

BODY_BYTES: Final = PAGE - 56
"""The size of an inode's page without the attributes."""

PAYLOAD_BYTES: Final = BODY_BYTES - _HEAD.size
_INLINE: Final = PAYLOAD_BYTES // EXTENT_BYTES

_EXTENT_PAGE: Final = b"6EXT"
_PER_PAGE: Final = (PAGE - len(_EXTENT_PAGE)) // EXTENT_BYTES
assert _PER_PAGE == 341


def extents_max(space: FreeSpace) -> int:
    """Return the most extents that a file can have: 343,000, or 274,000 in a volume beyond 8 TiB."""
    return PAYLOAD_BYTES // (5 if space.is_wide else 4) * _PER_PAGE


class Body:
    """The size and extents of an inode, in their current state and in their encoded, stored state."""

    __slots__ = ("_extent_pages", "changed", "dropped", "extents", "size", "stored")

    def __init__(self, stored: bytes = bytes(_HEAD.size)) -> None:
        self.stored = stored
        self.size = 0
        self.extents = Extents()
        self.changed = False
        """True if the current state differs from the stored one."""
        self.dropped: list[Run] = []
        """Pages that only the stored state uses."""
        self._extent_pages: list[PageNumber] = []

    @classmethod
    def load(cls, stored: bytes, pages: Pages) -> "Body":
        """Read a file's or directory's body; its extents may be in pages of their own."""
        size, count, extent_pages, is_wide = _HEAD.unpack_from(stored)
        numbers_bytes = extent_pages * (4 + is_wide)
        if is_wide > 1 or numbers_bytes > PAYLOAD_BYTES or count > (extent_pages * _PER_PAGE or _INLINE):
            raise CorruptPage(f"read inode: {count} extents in {extent_pages} pages")
        payload = memoryview(stored)[_HEAD.size :]
        if extent_pages:
            end = _HEAD.size + numbers_bytes
            numbers = _decode_numbers(payload[:numbers_bytes], extent_pages)
            encoded = _join_extent_pages(get_all(pages, numbers))[: count * EXTENT_BYTES]
        else:
            end = _HEAD.size + count * EXTENT_BYTES
            numbers = []
            encoded = bytes(payload[: count * EXTENT_BYTES])
        body = cls(stored[:end])
        body.size = size
        body.extents = Extents.decode(encoded)
        body._extent_pages = numbers
        return body

    @classmethod
    def of_link(cls, target: bytes) -> "Body":
        return cls(_HEAD.pack(len(target), 0, 0, 0) + target)

    @property
    def target(self) -> bytes:
        """The path that a symbolic link points to."""
        size = _HEAD.unpack_from(self.stored)[0]
        return self.stored[_HEAD.size : _HEAD.size + size]

    def runs(self) -> list[Run]:
        """Return every page that the current or the stored state uses."""
        if not (self.extents.total or self.dropped or self._extent_pages):
            return []
        return [*(run for _, run in self.extents), *self.dropped, *self.extent_pages()]

    def extent_pages(self) -> list[Run]:
        return [Run(page, 1) for page in self._extent_pages]

    def cut(self, block: int) -> None:
        """Drop the blocks from here on."""
        if self.extents.total:
            self.dropped += self.extents.cut(block)
        self.changed = True

    def store(self, space: FreeSpace) -> dict[PageNumber, bytes]:
        """Make the current state the one that commits contain. Return the extent pages that have changed."""
        extents, count = self.extents, len(self.extents)
        changed_from = extents.changed_from if self._extent_pages else 0
        needed = 0 if count <= _INLINE else -(-count // _PER_PAGE)
        if needed != len(self._extent_pages):
            self._resize_extent_pages(needed, space)
        changed = {}
        for index in range(changed_from // _PER_PAGE, needed):
            encoded = _EXTENT_PAGE + extents.encode(index * _PER_PAGE, (index + 1) * _PER_PAGE)
            changed[self._extent_pages[index]] = encoded.ljust(PAGE, b"\0")
        payload = _encode_numbers(self._extent_pages) if needed else extents.encode(0, count)
        self.stored = _HEAD.pack(self.size, count, needed, len(payload) == 5 * needed > 0) + payload
        space.free(self.dropped)
        self.dropped = []
        extents.changed_from = count
        self.changed = False
        return changed

    def on_size_stored(self, size: int) -> None:
        """Record that a commit contains the stored state with this size."""
        assert not self.changed
        self.size = size
        self.stored = _HEAD.pack(size, *_HEAD.unpack_from(self.stored)[1:]) + self.stored[_HEAD.size :]

    def _resize_extent_pages(self, needed: int, space: FreeSpace) -> None:
        numbers = self._extent_pages
        if needed > len(numbers):
            for page, count in space.allocate(needed - len(numbers), numbers[-1] + 1 if numbers else 0):
                numbers += [PageNumber(page + index) for index in range(count)]
        else:
            space.free(Run(page, 1) for page in numbers[needed:])
            del numbers[needed:]


def _encode_numbers(numbers: Sequence[PageNumber]) -> bytes:
    if max(numbers) <= LOW_BITS:
        return struct.pack(f"<{len(numbers)}I", *numbers)
    lows = struct.pack(f"<{len(numbers)}I", *(page & LOW_BITS for page in numbers))
    return lows + bytes(page >> 32 for page in numbers)


def _decode_numbers(data: memoryview, count: int) -> list[PageNumber]:
    lows, highs = struct.unpack_from(f"<{count}I", data), data[4 * count :] or bytes(count)
    return [PageNumber(high << 32 | low) for low, high in zip(lows, highs, strict=True)]


def _join_extent_pages(found: Sequence[bytes]) -> bytes:
    for data in found:
        if not data.startswith(_EXTENT_PAGE):
            raise CorruptPage(f"read extents: a page begins with {data[:4]!r}")
    return b"".join([data[len(_EXTENT_PAGE) :] for data in found])
