"""Closes the last descriptor of something large without delaying the caller."""

import os
import threading
from typing import Final

_DELAY_S: Final = 6.0
"""A failover is usually complete by then, also with MySQL, and no longer needs the CPU."""


def close_later(descriptor: int) -> None:
    """Close a deleted file or a detached mount in a thread. The kernel may need seconds to free its pages."""
    timer = threading.Timer(_DELAY_S, os.close, [descriptor])
    timer.daemon = True
    try:
        timer.start()
    except RuntimeError:  # the process may start no more threads
        os.close(descriptor)
