"""Work that must complete even if its caller is cancelled."""

import asyncio

import pytest

from runtime.uninterrupted import uninterruptible_exit_stack


async def test_started_work_completes_although_the_task_is_cancelled_again() -> None:
    ended = []
    let_go = asyncio.Event()

    async def end(name: str) -> None:
        await let_go.wait()
        ended.append(name)

    async def live() -> None:
        async with uninterruptible_exit_stack() as stack:
            stack.push_async_callback(end, "first")
            stack.push_async_callback(end, "second")
            raise ValueError

    living = asyncio.create_task(live())
    for _ in range(3):
        await asyncio.sleep(0)
        living.cancel()
    await asyncio.sleep(0)
    assert not living.done()
    let_go.set()
    with pytest.raises(asyncio.CancelledError):
        await living
    assert ended == ["second", "first"]
