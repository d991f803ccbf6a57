"""Measures the time from kill -9 of a writer's instance to the next commit."""

import os
import signal
import time
from collections.abc import Callable
from typing import Final

import psycopg
import pymysql

from bench.databases.sixfold_side import ANSWER_S_MAX, SixfoldSide
from bench.harness.errors import BenchFailed
from runtime import pids

_POLL_S: Final = 0.01


def kill(side: SixfoldSide, writer: str) -> int:
    """Kill this instance, and return its process ID."""
    if (alive := pids.find(side.folder, writer)) is None:
        raise BenchFailed(f"the writer {writer} does not run")
    os.kill(alive.pid, signal.SIGKILL)
    return alive.pid


def downtime_s(side: SixfoldSide, writer: str, commit: Callable[[], object]) -> float:
    """Kill this instance, and return the seconds until `commit` succeeds. Each call must open a new connection."""
    pid, killed_s, reason = kill(side, writer), time.monotonic(), "it has not exited"
    while time.monotonic() < killed_s + ANSWER_S_MAX:
        try:
            if pids.has_exited(pid):
                commit()
                return time.monotonic() - killed_s
        except (psycopg.Error, pymysql.Error) as error:  # the engine outlives its instance by a moment
            reason = str(error)
        time.sleep(_POLL_S)
    raise BenchFailed(f"no commit succeeded within {ANSWER_S_MAX:.0f} s after {writer} was killed: {reason}")
