"""The files through which a process tells its supervisor about its shutdown, even while no control plane runs.

A heartbeat says that a clean shutdown is in progress, so that nobody kills the process. A warning says that a deadline
has led to a weaker result; it stays after the process has exited. A full disk must not prevent a shutdown, so errors
are ignored.
"""

import json
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

Warnings = tuple[tuple[float, str], ...]
"""Times and messages, the oldest first."""

AFTER_CRASH: Final = (
    "No commit is lost, but the next writer may need crash recovery, which in PostgreSQL empties unlogged tables and"
    " resets statistics"
)

_HEARTBEAT_S_MAX: Final = 5.0
_WARNINGS_KEPT: Final = 8


class ShutdownFiles:
    """The heartbeat and the latest warnings in the directory of one process."""

    def __init__(self, folder: Path) -> None:
        self._heartbeat = folder / "shutdown"
        self._warnings = folder / "warnings.json"

    def heartbeat(self, state: str) -> None:
        _replace(self._heartbeat, state)

    def state(self) -> str:
        """Return what the shutdown is waiting for; empty without a recent heartbeat."""
        with suppress(OSError, ValueError):
            if abs(time.time() - self._heartbeat.stat().st_mtime) < _HEARTBEAT_S_MAX:
                return self._heartbeat.read_text()
        return ""

    def clear_heartbeat(self) -> bool:
        """Return True if there was one."""
        try:
            self._heartbeat.unlink()
        except OSError:
            return False
        return True

    def warnings(self) -> Warnings:
        try:
            return tuple(
                (float(time_s), str(text)) for time_s, text in json.loads(self._warnings.read_text())
            )
        except (OSError, ValueError, TypeError):
            return ()

    def warn(self, time_s: float, message: str) -> Warnings:
        """Add a warning, and return all that are kept."""
        kept = (*self.warnings(), (time_s, message))[-_WARNINGS_KEPT:]
        _replace(self._warnings, json.dumps(kept))
        return kept


def _replace(path: Path, text: str) -> None:
    with suppress(OSError):
        temporary = path.with_suffix(".new")
        temporary.write_text(text)
        temporary.replace(path)
