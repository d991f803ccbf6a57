"""Versions of pages: one at a time, or many in one buffer. Pure."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from volume.ids import Lsn
from volume.limits import PAGE_SIZE_BYTES


class Version(NamedTuple):
    """One version of a page: the LSN of its last change (0 if unknown), and its content."""

    lsn: Lsn
    data: bytes


new_version: Final[Callable[[tuple[int, bytes]], Version]] = partial(tuple.__new__, Version)
"""Version._make, without a call of Python code."""


class Versions:
    """The pages of one read, in the order of its request, without a Python object for each page."""

    __slots__ = ("data", "lsns")

    def __init__(self, lsns: Sequence[int], data: bytes | memoryview) -> None:
        self.lsns = lsns
        self.data = data

    @classmethod
    def of(cls, versions: Iterable[tuple[Lsn, bytes]]) -> "Versions":
        lsns, contents = zip(*versions, strict=True)
        return cls(lsns, b"".join(contents))

    def __len__(self) -> int:
        return len(self.lsns)

    def __getitem__(self, index: int) -> Version:
        at = index * PAGE_SIZE_BYTES
        return Version(Lsn(self.lsns[index]), bytes(self.data[at : at + PAGE_SIZE_BYTES]))

    def __iter__(self) -> Iterator[Version]:
        data = bytes(self.data)
        contents = [data[at : at + PAGE_SIZE_BYTES] for at in range(0, len(data), PAGE_SIZE_BYTES)]
        return map(new_version, zip(self.lsns, contents, strict=True))
