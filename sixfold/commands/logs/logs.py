"""Reads the log files of one machine's processes and engines, merged by time."""

import heapq
import json
import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime, tzinfo
from functools import cache
from operator import attrgetter
from typing import Any, BinaryIO, Final, NamedTuple

from clients.deployment.log_reading import log_decrypter
from operations.time_zones import zones_named
from runtime.data_directory import DataDirectory
from sixfold.display.output import print_progress

_POLL_S: Final = 0.25
_ENGINES: Final = ("postgresql", "mysql")
_FILE: Final = re.compile(r"(.+)\.(log|stderr)(\.\d+)?")
_EVENT_TIME: Final = re.compile(r'\{.*"timestamp": "(?P<time>[\dT:.-]+)(?P<zone>Z)"')
_ENGINE_TIME: Final = re.compile(
    r"(?P<time>\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?) ?(?P<zone>[A-Z]+|[+-][\d:]+) "
)


class LogLine(NamedTuple):
    """One line of a log. `source` is `events`, `stderr`, or the name of the engine."""

    time_s: float
    process: str
    source: str
    text: str

    def event(self) -> dict[str, Any]:
        """Return the fields of one of Sixfold's events; none for other lines."""
        with suppress(ValueError):
            if self.source == "events" and isinstance(fields := json.loads(self.text), dict):
                return {name: value for name, value in fields.items() if name != "timestamp"}
        return {}


class _LogFile:
    """An open log file. It stays readable when it is renamed by a rotation."""

    def __init__(self, file: BinaryIO, process: str, source: str) -> None:
        self.file, self._process, self._source = file, process, source
        self._time_s = 0.0

    def new_lines(self, decrypt: Callable[[bytes], bytes]) -> Iterator[LogLine]:
        """Yield the complete lines since the last call.

        A line without a time, such as the rest of a statement, has that of the line before it. In a file without
        times, it has that of the file's last change.
        """
        status = os.fstat(self.file.fileno())
        if status.st_size < self.file.tell():  # the file was truncated
            self.file.seek(0)
        while (data := self.file.readline()).endswith(b"\n"):
            text = decrypt(data).decode(errors="replace").rstrip()
            if self._source != "stderr":
                self._time_s, text = self._split_time(text)
            yield LogLine(self._time_s or status.st_mtime, self._process, self._source, text)
        self.file.seek(-len(data), os.SEEK_CUR)

    def _split_time(self, text: str) -> tuple[float, str]:
        is_event = self._source == "events"
        with suppress(ValueError):
            if found := (_EVENT_TIME if is_event else _ENGINE_TIME).match(text):
                moment = datetime.fromisoformat(found["time"]).replace(tzinfo=_zone(found["zone"]))
                return moment.timestamp(), text if is_event else text[found.end() :]
        return self._time_s, text


@cache
def _zone(name: str) -> tzinfo | None:
    return next(iter(zones_named(name)), None)


def logged_processes(folder: DataDirectory) -> list[str]:
    """Return the processes that have a log here, including those that were removed."""
    return sorted(each.parent.name for each in folder.path.glob("*/log"))


def read_logs(
    folder: DataDirectory, processes: Sequence[str], since_s: float, *, follow: bool
) -> Iterator[LogLine]:
    """Yield the lines of these processes, or of all if there are none. With `follow`, wait for more."""
    files: dict[int, _LogFile] = {}
    decrypt, with_rotated = log_decrypter(folder, print_progress), True
    try:
        while True:
            for process in processes or logged_processes(folder):
                _open_new(files, folder, process, since_s, with_rotated=with_rotated)
            recent = (
                (it for it in each.new_lines(decrypt) if it.time_s >= since_s) for each in files.values()
            )
            yield from heapq.merge(*recent, key=attrgetter("time_s"))
            if not follow:
                return
            with_rotated = False  # a file that is rotated from now on was read under its former name
            for inode in [key for key, each in files.items() if not os.fstat(each.file.fileno()).st_nlink]:
                files.pop(inode).file.close()
            time.sleep(_POLL_S)
    finally:
        for each in files.values():
            each.file.close()


def _open_new(
    files: dict[int, _LogFile], folder: DataDirectory, process: str, since_s: float, *, with_rotated: bool
) -> None:
    """Add the process's files that have changed since `since_s`, by inode, and the oldest first."""
    for path in sorted(folder.log_file(process).parent.glob("*"), reverse=True):
        with suppress(FileNotFoundError):
            name, status = _FILE.fullmatch(path.name), path.stat()
            is_wanted = name and (with_rotated or not name[3]) and status.st_mtime >= since_s
            if name and is_wanted and status.st_ino not in files:
                source = name[1] if name[1] in _ENGINES else "events" if name[2] == "log" else "stderr"
                files[status.st_ino] = _LogFile(path.open("rb"), process, source)
