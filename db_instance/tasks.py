"""Tasks that never outlive the block that started them."""

import asyncio
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import Any

from runtime.loops import cancel_and_wait


def start(stack: AsyncExitStack, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Start a task, which the stack cancels on exit."""
    task = asyncio.create_task(work)
    stack.push_async_callback(cancel_and_wait, task)
    return task


async def until_first_ends(*works: Coroutine[Any, Any, Any]) -> None:
    """Run these concurrently until one of them finishes, then cancel the others. Raises that one's error, if any."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        await cancel_and_wait(*tasks)
