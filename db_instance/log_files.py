"""Shows the engine's log files to operators, a portion at a time. These functions wait for the disk."""

from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from volume.errors import InvalidRequest
from volume.limits import MIB

_PORTION_BYTES_MAX: Final = 1 * MIB
_FILES: Final = (
    *("log/postgresql.log.1", "log/postgresql.log"),
    *("log/mysql.log.1", "log/mysql.log", "mysql/general.log", "mysql/slow.log"),
)


class ListedLog(NamedTuple):
    name: str
    size_bytes: int
    written_s: float


class LogPortion(NamedTuple):
    text: str
    next_offset: int
    has_more: bool


def list_logs(local: Path) -> list[ListedLog]:
    found = []
    for path in (local / each for each in _FILES):
        with suppress(FileNotFoundError):
            status = path.stat()
            found.append(ListedLog(path.name, status.st_size, status.st_mtime))
    return found


def read_log(local: Path, name: str, offset: int | None, lines_max: int) -> LogPortion:
    """Without `offset`, the last lines. `lines_max`: 0 for as many as fit. Raises InvalidRequest."""
    for path in (local / each for each in _FILES):
        if path.name == name:
            with suppress(FileNotFoundError):
                return _last_lines(path, lines_max) if offset is None else _lines_at(path, offset, lines_max)
    raise InvalidRequest(f"this instance has no log file {name[:80]!r}")


def _last_lines(path: Path, lines_max: int) -> LogPortion:
    start = max(0, path.stat().st_size - _PORTION_BYTES_MAX)
    data, _ = _read(path, start)
    lines = data.splitlines(keepends=True)[1 if start else 0 :]
    return LogPortion(b"".join(lines[-lines_max:]).decode(errors="replace"), start + len(data), False)


def _lines_at(path: Path, offset: int, lines_max: int) -> LogPortion:
    start = offset if offset <= path.stat().st_size else 0  # the file was emptied meanwhile
    data, size = _read(path, start)
    lines = data.splitlines(keepends=True)
    if start + len(data) < size and len(lines) > 1:
        lines.pop()  # it may be cut
    data = b"".join(lines[: lines_max or None])
    return LogPortion(data.decode(errors="replace"), start + len(data), start + len(data) < size)


def _read(path: Path, start: int) -> tuple[bytes, int]:
    """A portion, and the size of the file."""
    with path.open("rb") as file:
        file.seek(start)
        return file.read(_PORTION_BYTES_MAX), file.seek(0, 2)
