"""Sends requests to many processes concurrently, without waiting long for stragglers."""

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, Final, TypeVar

from runtime.loops import cancel_and_wait
from volume.errors import VolumeError
from volume.quorum import COPIES, WRITE_QUORUM

T = TypeVar("T")

_TIMEOUT_S: Final = 0.2
"""How long to wait for another response once four of six have arrived."""


async def gather_responses(questions: Iterable[Coroutine[Any, Any, T]]) -> list[T | None]:
    """Return the responses in the order of the requests, with None for each error or straggler."""
    asked = [asyncio.create_task(question) for question in questions]
    waiting = set(asked)
    try:
        while waiting:
            # An error does not count as a response: with a zone lost, all four other responses are needed.
            responses = sum(task.done() and task.exception() is None for task in asked)
            enough = responses * COPIES >= len(asked) * WRITE_QUORUM
            done, waiting = await asyncio.wait(
                waiting, timeout=_TIMEOUT_S if enough else None, return_when=asyncio.FIRST_COMPLETED
            )
            if not done:
                break
    finally:
        await cancel_and_wait(*asked)
    return [_answer(task) if task not in waiting else None for task in asked]


def _answer(task: asyncio.Task[T]) -> T | None:
    try:
        return task.result()
    except VolumeError:
        return None
