"""Pages on the instance's disk that do not outlive its process: a reader's overlay, and temporary files."""

import errno
import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.encryption.ciphers import AEAD_OVERHEAD_BYTES, AeadCipher, Key
from runtime.fast_path import NO_PAGE_FILE, PageFile
from runtime.files.closing import close_later
from runtime.system.linux import punch_hole
from volume.limits import PAGE_SIZE_BYTES

_RUN_SLOTS_MAX: Final = 256


def slot_runs(slots: Iterable[int]) -> Iterator[range]:
    """Join slots that follow each other."""
    first = end = 0
    for slot in slots:
        if slot != end or end - first == _RUN_SLOTS_MAX:
            if end > first:
                yield range(first, end)
            first = slot
        end = slot + 1
    if end > first:
        yield range(first, end)


class LocalPages:
    """Numbered pages in an unnamed file on local disk. With `encrypted`, they are encrypted with a key that only this
    object has."""

    def __init__(self, folder: Path, *, encrypted: bool = False) -> None:
        self._folder = folder
        self.file = NO_PAGE_FILE
        self.is_closed = False
        self._cipher = AeadCipher(Key.random()) if encrypted else None

    @property
    def path(self) -> Path:
        """A path on the pages' disk. It stays valid if their directory is deleted."""
        return Path(f"/proc/self/fd/{self.file.fd}") if self.file.fd >= 0 else self._folder

    def get(self, number: int) -> bytes:
        fd, slot_bytes, decrypt = self.file
        stored = os.pread(fd, slot_bytes, number * slot_bytes)
        if (data := decrypt(stored, number) if decrypt else stored) is None:
            raise OSError(errno.EIO, f"a temporary page in {self._folder} is corrupt")
        return data

    def put(self, number: int, *pages: bytes) -> None:
        """Store pages with consecutive numbers, at most IOV_MAX of them."""
        if self.file.fd < 0:
            self._open()
        fd, slot_bytes, _ = self.file
        if self._cipher:
            pages = tuple(self._cipher.seal(data, at.to_bytes(8)) for at, data in enumerate(pages, number))
        if os.pwritev(fd, pages, number * slot_bytes) < len(pages) * slot_bytes:
            raise OSError(errno.ENOSPC, f"the disk of {self._folder} is full")

    def release(self, numbers: range) -> None:
        """Return the space of these pages to the disk, if its file system can do that."""
        fd, slot_bytes, _ = self.file
        with suppress(OSError):
            punch_hole(fd, numbers.start * slot_bytes, len(numbers) * slot_bytes)

    def _open(self) -> None:
        # This also works without O_TMPFILE, which overlayfs lacks before Linux 6.10.
        with tempfile.TemporaryFile(dir=self._folder) as file:
            fd = os.dup(file.fileno())
        self.file = PageFile(fd)
        if self._cipher:
            self.file = PageFile(fd, PAGE_SIZE_BYTES + AEAD_OVERHEAD_BYTES, self._cipher.open_chunk)

    def close(self) -> None:
        self.is_closed = True
        if self.file.fd >= 0:
            close_later(self.file.fd)
            self.file = NO_PAGE_FILE
