"""Raises the CPU priority of processes for a while. That needs root, CAP_SYS_NICE or an RLIMIT_NICE.

The writer and the storage nodes keep their normal priority while they serve, because a higher one lowers the
throughput.
"""

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

_NICE: Final = -10
"""Nine times the share of an ordinary process."""

_POLL_S: Final = 0.02


@contextmanager
def raised_priority() -> Iterator[None]:
    """Prefer the calling thread to other processes, if that is permitted. A priority that the user has set is kept."""
    with ExitStack() as restoring:
        if _raise_thread(0, restoring):
            _raise_session(os.getpid(), restoring)
        yield


async def prioritize(find: Callable[[], Iterable[int]]) -> None:
    """Like `raised_priority`, for each process that `find` returns now or later, until cancelled."""
    with ExitStack() as restoring:
        raised, sessions = set[int](), set[int]()
        while True:
            await asyncio.sleep(_POLL_S)
            for pid in find():
                if pid not in raised and _raise_thread(pid, restoring):
                    raised.add(pid)
                # A process may start its session after it was found.
                if pid in raised and pid not in sessions and _raise_session(pid, restoring):
                    sessions.add(pid)


def _raise_thread(pid: int, restoring: ExitStack) -> bool:
    with suppress(OSError):
        policy = os.sched_getscheduler(pid) & ~os.SCHED_RESET_ON_FORK
        if policy == os.SCHED_OTHER and os.getpriority(os.PRIO_PROCESS, pid) == 0:
            # Otherwise new threads and children would keep the priority forever.
            os.sched_setscheduler(pid, policy | os.SCHED_RESET_ON_FORK, os.sched_param(0))
            os.setpriority(os.PRIO_PROCESS, pid, _NICE)
            restoring.callback(_restore_thread, pid)
            return True
    return False


def _restore_thread(pid: int) -> None:
    with suppress(OSError):  # the process has exited
        if os.getpriority(os.PRIO_PROCESS, pid) == _NICE:
            os.setpriority(os.PRIO_PROCESS, pid, 0)


def _raise_session(pid: int, restoring: ExitStack) -> bool:
    """Raise the session that this process leads. Outside a CPU cgroup, the kernel divides time between sessions first."""
    with suppress(OSError):  # the process has exited, or the kernel has no autogroups
        # The kernel limits how often other users change an autogroup, so they might fail to restore it.
        if os.getsid(pid) == pid and os.geteuid() == 0:
            autogroup = os.open(f"/proc/{pid}/autogroup", os.O_WRONLY)
            restoring.callback(os.close, autogroup)
            restoring.callback(_set_autogroup, autogroup, 0)
            _set_autogroup(autogroup, _NICE)
            return True
    return False


def _set_autogroup(descriptor: int, nice: int) -> None:
    with suppress(OSError):  # the process has exited
        os.write(descriptor, str(nice).encode())
