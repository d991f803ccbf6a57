"""Log files that a thread writes, so that a stalled disk blocks nobody who logs.

Lines wait in memory for a stalled or full disk. Beyond a limit they are dropped, and the file then says how many.
"""

import atexit
import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Final

from volume.limits import MIB

BACKLOG_BYTES_MAX: Final = 16 * MIB
FILE_BYTES_MAX: Final = 32 * MIB
_IDLE_S: Final = 5.0
_RETRY_S: Final = 1.0
_EXIT_S: Final = 5.0
HASTY_EXIT_S: Final = 0.2
"""How long a process that must exit at once waits for its logs."""

_files: Final["weakref.WeakSet[LogFile]"] = weakref.WeakSet()


def _plain_notice(lines: int) -> bytes:
    return b"# sixfold: %d lines of this log were dropped, because its disk was stalled or full\n" % lines


class LogFile:
    """A file to which any thread can append without waiting. It is closed when it is written and unreferenced."""

    dropped_lines: ClassVar[int] = 0
    """The total of this process."""

    def __init__(
        self, path: Path, files_kept: int, notice: Callable[[int], bytes] = _plain_notice, flags: int = 0
    ) -> None:
        """Open the file with these further `flags`. Raises OSError.

        With `files_kept`, a large file is renamed to *.1 and so on. `notice` formats the number of dropped lines.
        """
        self._path = path
        self._files_kept = files_kept
        self._notice = notice
        self._flags = flags | os.O_WRONLY | os.O_APPEND | os.O_CREAT
        path.parent.mkdir(parents=True, exist_ok=True)
        self._fd = os.open(path, self._flags, 0o666)
        weakref.finalize(self, os.close, self._fd).atexit = False
        self._changed = threading.Condition()
        self._backlog = bytearray()
        self._dropped = 0
        """The lines that were dropped after the backlog's end."""
        self._has_thread = self._has_failed = False
        _files.add(self)

    def append(self, data: bytes) -> None:
        with self._changed:
            if self._dropped or len(self._backlog) > BACKLOG_BYTES_MAX:
                self._dropped += (lines := data.count(b"\n") or 1)
                LogFile.dropped_lines += lines
            else:
                self._backlog += data
            self._changed.notify_all()
            if not self._has_thread:
                self._has_thread = True
                try:
                    threading.Thread(target=self._work, name="log", daemon=True).start()
                except RuntimeError:  # the process is exiting, or may start no more threads
                    self._has_thread = False
                    self._write_some()

    def flush(self, timeout_s: float) -> None:
        """Block until the backlog is written, a write has failed, or this time has passed."""
        with self._changed:
            self._changed.wait_for(lambda: self._has_failed or not self._backlog, timeout_s)

    def _work(self) -> None:
        while True:
            with self._changed:
                if not self._changed.wait_for(lambda: self._backlog, _IDLE_S):
                    self._has_thread = False
                    return
            self._write_some()
            if self._has_failed:
                time.sleep(_RETRY_S)

    def _write_some(self) -> None:
        with self._changed:
            data, written = self._backlog[: self._backlog.rfind(b"\n", 0, MIB) + 1 or MIB], 0
        with suppress(OSError):
            written = os.write(self._fd, data)
            if self._files_kept and written == len(data) and os.fstat(self._fd).st_size > FILE_BYTES_MAX:
                self._rotate()
        with self._changed:
            del self._backlog[:written]
            self._has_failed = not written
            if self._dropped and len(self._backlog) < BACKLOG_BYTES_MAX // 2:
                self._backlog += b"" if (self._backlog or data).endswith(b"\n") else b"\n"
                self._backlog += self._notice(self._dropped)
                self._dropped = 0
            self._changed.notify_all()

    def _rotate(self) -> None:
        if self._path.exists():  # else an earlier attempt has renamed it
            for number in reversed(range(1, self._files_kept)):
                with suppress(FileNotFoundError):
                    os.replace(f"{self._path}.{number}", f"{self._path}.{number + 1}")
            os.replace(self._path, f"{self._path}.1")
        new = os.open(self._path, self._flags, 0o666)
        os.dup2(new, self._fd, inheritable=False)
        os.close(new)


@atexit.register
def flush_logs(timeout_s: float = _EXIT_S) -> None:
    """Block until all logs of this process are written, for at most this time. Call it before `os._exit`."""
    deadline_s = time.monotonic() + timeout_s
    for file in list(_files):
        file.flush(deadline_s - time.monotonic())
