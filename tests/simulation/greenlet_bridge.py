"""A greenlet bridge that lets SQLite's synchronous callbacks await coroutines.

`run` calls a function in a greenlet. Inside SQLite, a callback calls `park` with an awaitable. The greenlet
is suspended, the task that called `run` awaits the awaitable, and the greenlet resumes with the result.
Cancelling the task throws into the greenlet, and SQLite unwinds as after any error of a callback.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, ParamSpec, TypeVar

import greenlet

P = ParamSpec("P")
T = TypeVar("T")


class _Result(NamedTuple):
    """The function's result. Everything else that a greenlet yields is an awaitable."""

    value: Any
    error: BaseException | None


def _call(function: Callable[..., Any], args: Any, kwargs: Any) -> _Result:
    try:
        return _Result(function(*args, **kwargs), None)
    except BaseException as error:
        return _Result(None, error)


def park(awaitable: Awaitable[T]) -> T:
    """Wait for the awaitable, from inside a function that `run` started."""
    task_side = greenlet.getcurrent().parent
    assert task_side is not None, "a statement that may wait runs inside greenlet_bridge.run"
    result: T = task_side.switch(awaitable)
    return result


async def run(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call the function in a greenlet; await whatever it parks on."""
    statement = greenlet.greenlet(_call)
    cancelled: asyncio.CancelledError | None = None
    result: Any = statement.switch(function, args, kwargs)
    while type(result) is not _Result:
        try:
            value = await result
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError):
                cancelled = error
            result = statement.throw(error)
        else:
            result = statement.switch(value)
    if cancelled is not None:
        raise cancelled  # whatever error SQLite has turned it into
    if result.error is not None:
        raise result.error
    answer: T = result.value
    return answer
