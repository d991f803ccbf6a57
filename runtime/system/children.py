"""Waits for the child processes of a large service.

Start them with `subprocess.Popen`, which uses vfork. uvloop forks instead: that blocks the event loop while the kernel
copies the page tables, and makes each page of the parent fault at its next write.
"""

import asyncio
import os
import subprocess
from typing import Final

from runtime.loops import until_readable
from runtime.system.linux import pidfd_open

_POLL_S: Final = 0.02


async def exit_status(child: "subprocess.Popen[bytes]") -> int:
    """Wait until the child has exited. Return its status, or the negative number of the signal that killed it."""
    while (status := child.poll()) is None:
        try:
            descriptor = pidfd_open(child.pid)
        except OSError:  # the kernel has no pidfds
            await asyncio.sleep(_POLL_S)
            continue
        try:
            await until_readable(descriptor)
        finally:
            os.close(descriptor)
    return status
