"""Lists and reads the engine's log files for operators, a portion at a time. These functions block on the disk."""

from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from runtime.encryption.log_text import OWN_LOGS
from volume.errors import InvalidRequest
from volume.limits import MIB

_PORTION_BYTES_MAX: Final = 1 * MIB
_FILES: Final = (
    "log/postgresql.log.1",
    "log/postgresql.log",
    "log/mysql.log.1",
    "log/mysql.log",
    "mysql/general.log.1",
    "mysql/general.log",
    "mysql/slow.log.1",
    "mysql/slow.log",
)


class ListedLog(NamedTuple):
    """The name, size and modification time of a log file."""

    name: str
    size_bytes: int
    written_s: float


class LogPortion(NamedTuple):
    """Some lines of a log file, and the offset at which to continue."""

    text: str
    next_offset: int
    has_more: bool


def list_logs(local: Path) -> list[ListedLog]:
    found = []
    for path in (local / each for each in _FILES):
        with suppress(FileNotFoundError):
            status = path.stat()
            if status.st_size or path.parent.name == "log":  # a query log exists even if it is off
                found.append(ListedLog(path.name, status.st_size, status.st_mtime))
    return found


def read_log(local: Path, name: str, offset: int | None, lines_max: int) -> LogPortion:
    """Read lines from `offset` on, or the last lines if it is None.

    `lines_max` is 0 for as many as fit into a portion. Raises InvalidRequest.
    """
    for path in (local / each for each in _FILES):
        if path.name == name:
            with suppress(FileNotFoundError):
                return _last_lines(path, lines_max) if offset is None else _lines_at(path, offset, lines_max)
    raise InvalidRequest(f"this instance has no log file {name[:80]!r}")


def _last_lines(path: Path, lines_max: int) -> LogPortion:
    start = max(0, path.stat().st_size - _PORTION_BYTES_MAX)
    data, _ = _read(path, start)
    lines = data.splitlines(keepends=True)[1 if start else 0 :]
    return LogPortion(_text(b"".join(lines[-lines_max:])), start + len(data), False)


def _lines_at(path: Path, offset: int, lines_max: int) -> LogPortion:
    start = offset if offset <= path.stat().st_size else 0  # the file was truncated meanwhile
    data, size = _read(path, start)
    lines = data.splitlines(keepends=True)
    if start + len(data) < size and len(lines) > 1:
        lines.pop()  # it may be incomplete
    data = b"".join(lines[: lines_max or None])
    return LogPortion(_text(data), start + len(data), start + len(data) < size)


def _text(stored: bytes) -> str:
    return OWN_LOGS.decrypt(stored).decode(errors="replace")


def _read(path: Path, start: int) -> tuple[bytes, int]:
    """Return one portion from `start` on, and the size of the file."""
    with path.open("rb") as file:
        file.seek(start)
        return file.read(_PORTION_BYTES_MAX), file.seek(0, 2)
