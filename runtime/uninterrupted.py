"""Shields work from cancellation."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import wraps
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


async def uninterrupted(work: Coroutine[Any, Any, T]) -> T:
    """Finish the work even if the caller is cancelled, as a request handler is when its client disconnects.

    A partial change would be worse than none: for example, a promised epoch that is in memory but not on disk.
    """
    task = asyncio.ensure_future(work)
    task.add_done_callback(_retrieve_error)
    return await asyncio.shield(task)


async def to_the_end(work: Awaitable[T]) -> T:
    """Like `uninterrupted`, but a cancelled caller waits for the work, so that its next step cannot overlap with it."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(_retrieve_error)
    try:
        return await asyncio.shield(task)
    finally:
        while not task.done():
            with suppress(asyncio.CancelledError):  # the first one is raised afterwards
                await asyncio.wait([task])


def uninterruptible(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Make every call of the function `uninterrupted`."""

    @wraps(function)
    async def call(*arguments: P.args, **named: P.kwargs) -> T:
        return await uninterrupted(function(*arguments, **named))

    return call


@asynccontextmanager
async def uninterruptible_exit_stack() -> AsyncIterator[AsyncExitStack]:
    """Yield an AsyncExitStack that runs all its callbacks, even if the task is cancelled meanwhile.

    The cancellation is raised after the last callback.
    """
    stack = AsyncExitStack()
    try:
        yield stack
    finally:
        closing, cancelled = asyncio.ensure_future(stack.aclose()), False
        while not closing.done():
            try:
                await asyncio.wait([closing])
            except asyncio.CancelledError:
                cancelled = True
        closing.result()
        if cancelled:
            raise asyncio.CancelledError


def _retrieve_error(task: "asyncio.Future[Any]") -> None:
    """Stop asyncio from logging an error that no caller awaits. The work has recorded the error in its own state."""
    if not task.cancelled():
        task.exception()
