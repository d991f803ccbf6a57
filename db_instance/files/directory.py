"""The entries of one directory. They are read all at once, and written page by page.

A page of a directory holds entries one after the other. A name never moves to another page.

    offset  size  field
    ------  ----  -----
         0     4  magic   "6DIR"
         4     2  used    bytes of this page that are in use, with these six
    then for each entry:
         0     4  ino     the lower 32 bits
         4     1  type    bits 0 to 3: the upper four bits of the mode; bits 4 to 7: the upper bits of `ino`
         5     1  length  of the name, at least 1
         6     n  name
"""

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from db_instance.files.body import Body
from db_instance.files.free_space import FreeSpace
from db_instance.files.pages import LOW_BITS, PAGE, Pages, get_all
from volume.errors import CorruptPage
from volume.ids import PageNumber

_HEAD: Final = struct.Struct("<4sH")
_ENTRY: Final = struct.Struct("<IBB")
_MAGIC: Final = b"6DIR"

NAME_BYTES_MAX: Final = 255
"""The same limit as on every Linux file system. One byte holds the length."""


class Entry(NamedTuple):
    """A directory entry."""

    name: bytes
    ino: int
    mode: int
    """Only the type. The permissions are in the inode."""


class Directory:
    """A directory in memory: its entries by page, and the pages that have changed."""

    __slots__ = ("_changed", "_encoded", "_first_with_room", "_pages", "_places", "_used", "body")

    def __init__(self, body: Body, names: list[dict[bytes, Entry]]) -> None:
        self.body = body
        self._pages = names
        """The entries of each page."""
        self._places = {name: index for index, page in enumerate(names) for name in page}
        self._used = [_HEAD.size + sum(map(_entry_bytes, page)) for page in names]
        self._first_with_room = 0
        self._changed: set[int] = set()
        self._encoded: dict[int, bytes] = {}
        """The encoded entries of the page that was taken last. The next commit often only appends a name to it."""

    @classmethod
    def load(cls, body: Body, pages: Pages) -> "Directory":
        numbers = [PageNumber(run.page + index) for _, run in body.extents for index in range(run.length)]
        if len(numbers) * PAGE != body.size:
            raise CorruptPage(f"read directory: {len(numbers)} pages for {body.size} bytes")
        return cls(body, [decode_page(data) for data in get_all(pages, numbers)])

    def __len__(self) -> int:
        return len(self._places)

    def get(self, name: bytes) -> Entry | None:
        index = self._places.get(name)
        return None if index is None else self._pages[index][name]

    def neighbours(self, name: bytes) -> list[int]:
        """Return the inodes whose names are on the same page. A program that needs one of them often needs the
        others, too."""
        return [entry.ino for entry in self._pages[self._places[name]].values()]

    def entries(self) -> list[Entry]:
        return [entry for page in self._pages for entry in page.values()]

    def add(self, entry: Entry, space: FreeSpace) -> None:
        """Add an entry. This may allocate one page."""
        assert entry.name not in self._places
        index = self._find_room(size := _entry_bytes(entry.name), space)
        self._pages[index][entry.name] = entry
        if index in self._encoded:
            self._encoded[index] += _encode_entries([entry])
        self._places[entry.name] = index
        self._used[index] += size
        self._changed.add(index)

    def remove(self, name: bytes) -> None:
        index = self._places.pop(name)
        del self._pages[index][name]
        if not self._pages[index]:
            self._pages[index].clear()  # frees the dictionary's table
        self._encoded.pop(index, None)
        self._used[index] -= _entry_bytes(name)
        self._first_with_room = min(self._first_with_room, index)
        self._changed.add(index)

    def take(self, space: FreeSpace) -> dict[PageNumber, bytes]:
        """Return the pages that have changed since the last call."""
        changed = self.body.store(space) if self.body.changed else {}
        for index in self._changed:
            entries = self._encoded.get(index) or _encode_entries(self._pages[index].values())
            self._encoded = {index: entries}
            page = _HEAD.pack(_MAGIC, _HEAD.size + len(entries)) + entries
            changed[self.body.extents.find(index)[0]] = page.ljust(PAGE, b"\0")
        self._changed.clear()
        return changed

    def _find_room(self, size: int, space: FreeSpace) -> int:
        for index in range(self._first_with_room, len(self._pages)):
            if self._used[index] + size <= PAGE:
                return index
            if index == self._first_with_room and self._used[index] + _ENTRY.size + NAME_BYTES_MAX > PAGE:
                self._first_with_room += 1
        index = len(self._pages)
        before = self.body.extents.find(index - 1)[0] if index else 0
        (run,) = space.allocate(1, before + 1 if before else 0)
        self.body.extents.put(index, run.page, 1)
        self.body.size += PAGE
        self.body.changed = True
        self._pages.append({})
        self._used.append(_HEAD.size)
        return index


def decode_page(data: bytes) -> dict[bytes, Entry]:
    magic, used = _HEAD.unpack_from(data)
    if magic != _MAGIC or not _HEAD.size <= used <= PAGE:
        raise CorruptPage(f"read directory: a page begins with {magic!r}, {used} bytes used")
    entries = {}
    at = _HEAD.size
    while at + _ENTRY.size < used:
        low, kind, length = _ENTRY.unpack_from(data, at)
        ino = kind >> 4 << 32 | low
        at += _ENTRY.size
        name = data[at : at + length]
        at += length
        if not ino or not length or name in entries:
            raise CorruptPage(f"read directory: entry {name!r} of {length} bytes leads to inode {ino}")
        entries[name] = Entry(name, ino, (kind & 15) << 12)
    if at != used:
        raise CorruptPage(f"read directory: entries end at byte {at}, not {used}")
    return entries


def _encode_entries(entries: Iterable[Entry]) -> bytes:
    return b"".join(
        [
            _ENTRY.pack(ino & LOW_BITS, ino >> 32 << 4 | mode >> 12, len(name)) + name
            for name, ino, mode in entries
        ]
    )


def _entry_bytes(name: bytes) -> int:
    return _ENTRY.size + len(name)
