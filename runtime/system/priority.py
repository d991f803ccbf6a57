"""Raises the CPU priority of this process for a while. That needs root, CAP_SYS_NICE or an RLIMIT_NICE."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_NICE: Final = -10
"""Nine times the share of an ordinary process."""

_AUTOGROUP: Final = Path("/proc/self/autogroup")
"""Outside a CPU cgroup, the kernel divides time between sessions first, and each session has a nice value of its own."""


@contextmanager
def raised_priority() -> Iterator[None]:
    """Prefer the calling thread to other processes, if that is permitted. A priority that the user has set is kept."""
    with ExitStack() as restoring:
        with suppress(OSError):
            policy = os.sched_getscheduler(0) & ~os.SCHED_RESET_ON_FORK
            if policy == os.SCHED_OTHER and os.getpriority(os.PRIO_PROCESS, 0) == 0:
                # Otherwise new threads and children would keep the priority forever.
                os.sched_setscheduler(0, policy | os.SCHED_RESET_ON_FORK, os.sched_param(0))
                os.setpriority(os.PRIO_PROCESS, 0, _NICE)
                restoring.callback(os.setpriority, os.PRIO_PROCESS, 0, 0)
                # The kernel limits how often other users change an autogroup, so they might fail to restore it.
                if os.getsid(0) == os.getpid() and os.geteuid() == 0:
                    _set_autogroup(_NICE)
                    restoring.callback(_set_autogroup, 0)
        yield


def _set_autogroup(nice: int) -> None:
    with suppress(OSError):  # the kernel has no autogroups
        _AUTOGROUP.write_text(str(nice))
