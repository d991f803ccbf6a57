"""The engine's server log."""

import shutil
from pathlib import Path
from typing import Final

from volume.limits import MIB

_BYTES_MAX: Final = 32 * MIB
_LINES_SHOWN: Final = 40
_LINE_BYTES_MAX: Final = 1000


class EngineLog:
    """A log file of limited size, to which the engine appends."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        self._start = 0

    def mark(self) -> None:
        """Mark the start of a new run of the engine."""
        self._start = self.path.stat().st_size

    def limit(self) -> None:
        """Rotate the log to *.1 if it is too large.

        The engine keeps the file open, so it is copied and truncated. A line that is written meanwhile may be lost.
        """
        if self.path.stat().st_size > _BYTES_MAX:
            shutil.copyfile(self.path, f"{self.path}.1")
            with self.path.open("r+b") as log:
                log.truncate()
            self._start = 0

    def last_lines(self) -> list[str]:
        """Return the last lines that were written since the last mark."""
        with self.path.open("rb") as log:
            size = log.seek(0, 2)
            log.seek(max(min(self._start, size), size - _LINES_SHOWN * _LINE_BYTES_MAX))
            return log.read().decode(errors="replace").splitlines()[-_LINES_SHOWN:]
