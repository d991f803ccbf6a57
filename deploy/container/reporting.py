"""Prints what an operator looks for in a container's log: the engines' errors, failovers, and an unused password."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from runtime.data_directory import DataDirectory
from runtime.password_file import read_password
from volume.errors import InvalidRequest

_POLL_S: Final = 1.0
_READ_BYTES_MAX: Final = 1 << 20

_ENGINE_LOGS: Final = ("postgresql.log", "mysql.log")
_ENGINE_ERROR: Final = re.compile(r"\b(?:ERROR|FATAL|PANIC):  |\[ERROR\]|\(PID \d+\) was terminated")
_EVENTS: Final = ("writer.appointed", "writer.serves", "instance.role", "instance.failed", "engine.ended")


class LogFollower:
    """Follows the logs of a data directory's processes, from their ends at the time of its creation."""

    def __init__(self, folder: DataDirectory) -> None:
        self._folder = folder
        self._offsets = {file: file.stat().st_size for file in self._files()}

    def _files(self) -> list[Path]:
        return sorted(self._folder.path.glob("*/log/*.log"))

    def new_lines(self) -> Iterator[str]:
        """Yield the new lines that matter, each with the name of its process."""
        self._offsets = {file: self._offsets.get(file, 0) for file in self._files()}
        for file in self._offsets:
            with suppress(OSError):  # the process was removed
                for line in self._read(file):
                    if _ENGINE_ERROR.search(line) if file.name in _ENGINE_LOGS else _is_event(line):
                        yield f"{file.parents[1].name}: {line}"

    def _read(self, file: Path) -> list[str]:
        with file.open("rb") as log:
            is_rotated = log.seek(0, 2) < self._offsets[file]
            start = log.seek(0 if is_rotated else self._offsets[file])
            data = log.read(_READ_BYTES_MAX)
        if b"\n" in data or len(data) < _READ_BYTES_MAX:
            data = data[: data.rfind(b"\n") + 1]  # the rest of the last line is not written yet
        self._offsets[file] = start + len(data)
        return data.decode(errors="replace").splitlines()


def _is_event(line: str) -> bool:
    with suppress(ValueError, AttributeError):
        return json.loads(line).get("event") in _EVENTS
    return False


def password_notice(folder: DataDirectory, secret: Path) -> str:
    """Say that the Secret's password is not the deployment's; empty if it is, or if one of them is missing."""
    try:
        if read_password(secret) == read_password(folder.password_file):
            return ""
    except OSError:
        return ""
    except InvalidRequest as error:
        return f"sixfold: {error}"
    return (
        f"sixfold: the password in {secret} is not in effect. To set it, run in one container:"
        f" sixfold security rotate-passwords --password-file {secret}"
    )


def report(folder: DataDirectory, secret: Path) -> NoReturn:
    """Print until the container stops. This runs beside `sixfold up`."""
    follower, notice = LogFollower(folder), ""
    while True:
        for line in follower.new_lines():
            print(line, flush=True)
        if notice != (notice := password_notice(folder, secret)) and notice:
            print(notice, flush=True)
        time.sleep(_POLL_S)
