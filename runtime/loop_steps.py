"""Measures how long a service's event loop is blocked, for a metric and a log event.

libuv calls native/loop_steps.c before and after each poll, so every step is timed, and an idle process does not wake for
it. A timer would miss the steps between its ticks.
"""

import asyncio
import ctypes
from collections.abc import Iterator
from contextlib import contextmanager
from typing import ClassVar, Final

from native import core, has, libuv
from runtime.clock import LONG_IDLE_TICK_S
from runtime.fast_path import loop_pointer
from runtime.logs import get_logger
from runtime.loops import run_loop

events = get_logger(__name__)

_BLOCKED_FROM_MS: Final = 50
"""The loop counts as blocked during a step that takes this long."""

_LOGGED_FROM_MS: Final = 500

_HANDLE_TYPES: Final = {"prepare": 9, "check": 2}
"""From uv_handle_type."""

_handles: Final[list[ctypes.Array[ctypes.c_char]]] = []
"""libuv uses a handle's memory until some time after it was closed."""


class LoopSteps:
    """The totals of this process. They stay 0 without the native code."""

    blocked_s: ClassVar[float] = 0.0
    longest_s: ClassVar[float] = 0.0

    @classmethod
    def update(cls) -> None:
        """Add the steps since the last call, and log the longest if it was very long."""
        blocked_ms, longest_ms = core.take_step_times() if has() else (0, 0)
        cls.blocked_s += blocked_ms / 1000
        cls.longest_s = max(cls.longest_s, longest_ms / 1000)
        if longest_ms >= _LOGGED_FROM_MS:
            events.warning("event_loop.blocked", longest_ms=longest_ms, total_ms=blocked_ms)


@contextmanager
def timing_steps() -> Iterator[None]:
    """Time the steps of the running loop, which must be uvloop."""
    if not has() or (library := libuv()) is None:
        yield
        return
    loop, uv_now = loop_pointer(), ctypes.cast(library.uv_now, ctypes.c_void_p)
    callbacks = core.watch_steps(loop.value or 0, uv_now.value or 0, _BLOCKED_FROM_MS)
    handles = [ctypes.create_string_buffer(library.uv_handle_size(each)) for each in _HANDLE_TYPES.values()]
    _handles.extend(handles)
    for kind, handle, callback in zip(_HANDLE_TYPES, handles, callbacks, strict=True):
        library[f"uv_{kind}_init"](loop, handle)
        library[f"uv_{kind}_start"](handle, ctypes.c_void_p(callback))
    updating = asyncio.create_task(run_loop(_update, LONG_IDLE_TICK_S))
    try:
        yield
    finally:
        updating.cancel()
        for handle in handles:  # uvloop would take them for its own when it closes the loop
            library.uv_close(handle, None)
        core.watch_steps(0, 0, 0)
        LoopSteps.update()


async def _update() -> None:
    LoopSteps.update()
