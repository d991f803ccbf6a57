"""Orders the writes to the engine's local directory, which come from the event loop only while it starts or stops."""

import threading
from collections.abc import Callable
from typing import Final

from runtime.files.disk_threads import DiskThreads

_writer: Final = DiskThreads(1)
WRITE_LOCK: Final = threading.RLock()


async def write_in_thread(write: Callable[[], object]) -> None:
    """Change files of an engine that serves clients. They would all wait with the event loop for a stalled disk."""
    is_wanted = True

    def locked() -> None:
        with WRITE_LOCK:
            if is_wanted:  # else the engine's next start may have written newer files
                write()

    try:
        await _writer.run(locked)
    finally:
        is_wanted = False
