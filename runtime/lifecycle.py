"""Runs a service on uvloop, with assertions enabled, until SIGTERM or SIGINT."""

import asyncio
import gc
import os
import resource
import signal
import sys
from collections.abc import Awaitable, Callable
from typing import Final

import uvloop

from runtime.files.log_file import HASTY_EXIT_S, flush_logs
from runtime.loop_steps import timing_steps
from runtime.system.memory import release_when_idle

_FILES_MAX: Final = 1 << 20


def run(main: Callable[[asyncio.Event], Awaitable[int]]) -> int:
    """Run a service until it returns its exit status. When its event is set, the service must stop.

    A second signal makes the process exit immediately. Services do not start under `python -O`, which removes
    assertions.
    """
    if not __debug__:
        print("sixfold: runs only with assertions; start Python without -O", file=sys.stderr)
        return 2
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    _allow_many_files()
    return uvloop.run(_main(main))


def _allow_many_files() -> None:
    """Raise the limit on open files. Each open layer, client and peer needs one, so the usual 1,024 is too low."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, _FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


async def _main(main: Callable[[asyncio.Event], Awaitable[int]]) -> int:
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()

    def on_signal() -> None:
        if stopping.is_set():
            flush_logs(HASTY_EXIT_S)
            os._exit(130)
        stopping.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, on_signal)
    # Objects that imports have created live forever, so the garbage collector need not scan them again.
    gc.collect()
    gc.freeze()
    releasing = asyncio.create_task(release_when_idle())
    try:
        with timing_steps():
            return await main(stopping)
    finally:
        releasing.cancel()
