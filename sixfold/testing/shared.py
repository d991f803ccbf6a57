"""One temporary deployment for all workers of pytest-xdist: the first starts it, and the last removes it.

Each worker holds the cleanup process's pipe, so the deployment survives any one of them, but not all.
"""

import fcntl
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from sixfold.temporary.commands import Commands
from sixfold.temporary.folders import TemporaryFolder, new_folder
from sixfold.temporary.prepared import locked


@contextmanager
def shared_folder(record: Path, start: Callable[[Commands], None]) -> Iterator[Commands]:
    """Yield the data directory of all processes that give this `record`. The first one calls `start`."""
    turn = record.with_suffix(".lock")
    with record.open("a") as users:
        with locked(turn):
            folder = _create(record, start) if _is_alone(users) else _join(record)
            fcntl.flock(users, fcntl.LOCK_SH)
        with folder.pipe:
            try:
                yield Commands(folder.path, folder.pipe.fileno())
            finally:
                with locked(turn):
                    if _is_alone(users):
                        folder.remove()


def _is_alone(users: IO[str]) -> bool:
    """Return whether no other process has a lock. This process has none afterwards."""
    try:
        fcntl.flock(users, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    finally:
        fcntl.flock(users, fcntl.LOCK_UN)
    return True


def _create(record: Path, start: Callable[[Commands], None]) -> TemporaryFolder:
    folder = new_folder()
    try:
        start(Commands(folder.path, folder.pipe.fileno()))
        record.write_text(json.dumps([str(folder.path), folder.cleaner_pid]))
    except BaseException:
        with folder.pipe:
            folder.remove()
        raise
    return folder


def _join(record: Path) -> TemporaryFolder:
    path, pid = json.loads(record.read_text())
    return TemporaryFolder(Path(path), pid, Path(f"/proc/{pid}/fd/0").open("wb", buffering=0))
