"""Measures the longest step of the event loop: in CPU time for a benchmark, or in lines of the product's code for a test."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, Final
from unittest.mock import patch

_ROOT: Final = Path(__file__).parents[2]
_OTHERS: Final = tuple(str(_ROOT / name) for name in ("tests", ".venv"))


async def longest_step(
    work: Callable[[], Awaitable[object]], meter: Callable[[], float] = time.thread_time
) -> float:
    """Run the work, and return the most by which the meter has advanced in one callback of the event loop."""
    run, longest = asyncio.Handle._run, 0.0

    def measured(handle: asyncio.Handle) -> None:
        nonlocal longest
        before = meter()
        run(handle)
        longest = max(longest, meter() - before)

    with patch.object(asyncio.Handle, "_run", measured):
        await asyncio.sleep(0)
        await work()
        await asyncio.sleep(0)
    return longest


@contextmanager
def counting_lines() -> Iterator[Callable[[], float]]:
    """Yield a meter of the product's lines that this thread has run."""
    lines, root, before = 0, str(_ROOT), sys.gettrace()

    def on_line(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal lines
        lines += 1
        return on_line

    def on_call(frame: FrameType, event: str, argument: object) -> Any:
        file = frame.f_code.co_filename
        return on_line if file.startswith(root) and not file.startswith(_OTHERS) else None

    sys.settrace(on_call)
    try:
        yield lambda: lines
    finally:
        sys.settrace(before)
