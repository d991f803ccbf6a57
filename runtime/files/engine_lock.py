"""A file lock that shows any process whether a database engine is still running.

All processes of an engine hold a lock on a file in their instance's directory. The kernel releases the lock when the
last of them has exited.
"""

import fcntl
import os
from pathlib import Path
from typing import Final

ENGINE_LOCK: Final = "engine.lock"


def hold(folder: Path) -> None:
    """Take the lock. This process and all processes that it starts later hold it until they exit."""
    file = os.open(folder / ENGINE_LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    os.set_inheritable(file, True)
    fcntl.flock(file, fcntl.LOCK_SH)


def is_held(folder: Path) -> bool:
    try:
        file = os.open(folder / ENGINE_LOCK, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(file)
    return False
