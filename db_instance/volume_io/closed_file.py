"""Keeps the result of closing a volume for the instance's next start, such as a resume after an auto-pause.

The file is only a hint, so it is not synced, and errors are ignored. An old content remains true. Without the file, a
start is like one after a crash, and adds a range to the volume's timeline (volume/recovery.py).
"""

import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from volume.recovery import ClosedLog
from volume_client.opening import ClosedVolume

_CONTENT: Final = struct.Struct("<QQQQ")


class ClosedFile:
    """The local file with a ClosedVolume. It needs no checksum: recovery compares every field."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "volume.closed"

    def write(self, closed: ClosedVolume) -> None:
        with suppress(OSError):
            self._file.write_bytes(_CONTENT.pack(closed.volume, closed.first_opened_us, *closed.log))

    def read(self) -> ClosedVolume | None:
        try:
            volume, first_opened_us, epoch, next_lsn = _CONTENT.unpack(self._file.read_bytes())
        except (OSError, struct.error):
            return None
        return ClosedVolume(volume, first_opened_us, ClosedLog(epoch, next_lsn))
