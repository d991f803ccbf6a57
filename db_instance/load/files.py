"""The load of the last day on the instance's disk, with one file for each minute that had any.

A file's name is the start of its interval, in milliseconds since 1970. Its content is a JSON list of the format
number, the start, the end, and a row of wait event, statement and session seconds for each entry. That is
compressed with zlib, and encrypted if the deployment is. The files are never synced, and one that cannot be read is
left out. All methods block on the disk, and may raise OSError.
"""

import json
import os
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from cluster.load import LoadKey
from runtime.encryption.ciphers import AeadCipher, Key
from volume.typed_json import MALFORMED

LOAD_FORMAT: Final = 1

_FILES_MAX: Final = 1500
"""More than a day needs. It bounds the directory even if the clock jumps."""
_INTERVAL_S_MAX: Final = 120


class LoadInterval(NamedTuple):
    """The time that active sessions have spent in an interval, in seconds."""

    start_s: float
    end_s: float
    session_s: Mapping[LoadKey, float]


class LoadFiles:
    """Writes, reads and deletes the files in one directory."""

    def __init__(self, folder: Path, key: Key | None = None) -> None:
        self._folder = folder
        self._cipher = AeadCipher(key.derive(b"database load")) if key else None

    def write(self, minute: LoadInterval) -> None:
        """Store a minute, in place of an earlier one with the same start."""
        rows = [(*key, seconds) for key, seconds in minute.session_s.items()]
        data = zlib.compress(json.dumps([LOAD_FORMAT, minute.start_s, minute.end_s, rows]).encode(), 1)
        self._folder.mkdir(mode=0o700, exist_ok=True)
        path = self._folder / str(round(1000 * minute.start_s))
        path.write_bytes(self._cipher.seal(data) if self._cipher else data)

    def read(self, since_s: float, until_s: float) -> Iterator[LoadInterval]:
        """Yield at least the minutes that overlap this range."""
        for start_ms in self._starts_ms():
            if since_s - _INTERVAL_S_MAX < start_ms / 1000 < until_s:
                with suppress(FileNotFoundError, zlib.error, *MALFORMED):
                    data = (self._folder / str(start_ms)).read_bytes()
                    plain = self._cipher.open(data) or b"" if self._cipher else data
                    format, start_s, end_s, rows = json.loads(zlib.decompress(plain))
                    if format == LOAD_FORMAT:
                        yield LoadInterval(start_s, end_s, {LoadKey(wait, text): n for wait, text, n in rows})

    def delete_before(self, time_s: float) -> None:
        for rank, start_ms in enumerate(reversed(self._starts_ms())):
            if start_ms / 1000 < time_s or rank >= _FILES_MAX:
                (self._folder / str(start_ms)).unlink(missing_ok=True)

    def _starts_ms(self) -> list[int]:
        try:
            return sorted(int(name) for name in os.listdir(self._folder) if name.isdecimal())
        except FileNotFoundError:
            return []
