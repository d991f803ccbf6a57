"""Temporary files for rows and keys, which must not reach a disk in plaintext."""

import os
from collections.abc import Iterable, Iterator
from tempfile import SpooledTemporaryFile
from typing import IO

from runtime.encryption.ciphers import AeadCipher, Key
from runtime.system.linux import memfd_create


def memory_file() -> IO[bytes]:
    """Return an unbuffered file in memory, for content that is small or is read whole anyway."""
    return open(memfd_create("sixfold"), "w+b", buffering=0)


def path_of(file: IO[bytes]) -> str:
    """Return a path at which this process and its children can open a file that has no name."""
    return f"/proc/{os.getpid()}/fd/{file.fileno()}"


class Spool:
    """A sequence of records of any size, on disk beyond `memory_bytes`, under a key that only this object has."""

    def __init__(self, memory_bytes: int) -> None:
        self._file = SpooledTemporaryFile(memory_bytes)  # noqa: SIM115
        self._cipher = AeadCipher(Key.random())

    def extend(self, records: Iterable[bytes]) -> None:
        for sealed in map(self._cipher.seal, records):
            self._file.write(len(sealed).to_bytes(8) + sealed)

    def __iter__(self) -> Iterator[bytes]:
        """Yield all records. Add none before the last one."""
        self._file.seek(0)
        while size := self._file.read(8):
            if (record := self._cipher.open(self._file.read(int.from_bytes(size)))) is None:
                raise OSError("a temporary file is corrupt: check the disk of TMPDIR")
            yield record

    def close(self) -> None:
        self._file.close()
