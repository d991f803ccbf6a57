"""Versions of pages: one at a time, or many in one buffer. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, cast

from volume.ids import Lsn
from volume.limits import PAGE_SIZE_BYTES

Version = tuple[Lsn, bytes]
"""One version of a page: the LSN of its last change (0 if unknown), and its content.

It is a plain tuple, because a named one costs a second allocation, and the garbage collector never stops scanning it.
"""
LSN: Final = 0
DATA: Final = 1

Difference = tuple[Lsn, bytes]
"""The LSN of a page's newest version, and the packed change (volume/page.py) from that version to the next."""


class Versions:
    """The pages of one read, in the order of its request, without a Python object for each page."""

    __slots__ = ("data", "lsns")

    def __init__(self, lsns: Sequence[int], data: bytes | memoryview) -> None:
        self.lsns = lsns
        self.data = data

    @classmethod
    def of(cls, versions: Iterable[Version]) -> "Versions":
        lsns, contents = zip(*versions, strict=True)
        return cls(lsns, b"".join(contents))

    def __len__(self) -> int:
        return len(self.lsns)

    def __getitem__(self, index: int) -> Version:
        at = index * PAGE_SIZE_BYTES
        return Lsn(self.lsns[index]), bytes(self.data[at : at + PAGE_SIZE_BYTES])

    def __iter__(self) -> Iterator[Version]:
        data = bytes(self.data)
        contents = [data[at : at + PAGE_SIZE_BYTES] for at in range(0, len(data), PAGE_SIZE_BYTES)]
        return zip(cast("Sequence[Lsn]", self.lsns), contents, strict=True)
