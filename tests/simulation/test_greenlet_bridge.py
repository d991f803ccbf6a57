"""The greenlet bridge returns values, and errors and cancellation unwind the call like any exception."""

import asyncio
from typing import Any, cast

import pytest

from tests.simulation import virtual_loop
from tests.simulation.greenlet_bridge import park, run


async def _later(value: int, seconds: float = 1.0) -> int:
    await asyncio.sleep(seconds)
    return value


async def _fails() -> int:
    await asyncio.sleep(1)
    raise KeyError("from the awaitable")


def test_park_returns_the_awaited_value() -> None:
    def add(first: int, *, second: int) -> int:
        return park(_later(first)) + park(_later(second))

    assert virtual_loop.run(run(add, 20, second=22)) == 42


def test_a_call_that_never_parks_takes_no_loop_iteration() -> None:
    async def main() -> tuple[str, ...]:
        seen: list[str] = []
        asyncio.get_running_loop().call_soon(seen.append, "another")
        seen.append(await run(lambda: "mine"))
        return tuple(seen)

    assert virtual_loop.run(main()) == ("mine",)


def test_others_run_while_one_is_parked() -> None:
    order: list[int] = []

    def call(seconds: int) -> None:
        park(_later(0, seconds))
        order.append(seconds)

    async def main() -> None:
        await asyncio.gather(run(call, 3), run(call, 1), run(call, 2))

    virtual_loop.run(main())
    assert order == [1, 2, 3]


def test_an_error_of_the_awaitable_is_raised_inside_the_call() -> None:
    def call() -> str:
        try:
            park(_fails())
        except KeyError as error:
            return f"caught {error}"
        return "nothing"

    assert virtual_loop.run(run(call)) == "caught 'from the awaitable'"


def test_an_error_of_the_call_reaches_its_caller() -> None:
    def call() -> None:
        park(_later(1))
        raise ValueError("of the call")

    with pytest.raises(ValueError, match="of the call"):
        virtual_loop.run(run(call))


def test_cancellation_unwinds_the_call_and_its_cleanup_may_await() -> None:
    seen: list[str] = []

    def call() -> None:
        try:
            park(_later(1, 100))
        finally:
            seen.append("unwinding")
            park(_later(1))
            seen.append("unwound")

    async def main() -> None:
        task = asyncio.create_task(run(call))
        await asyncio.sleep(1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert seen == ["unwinding", "unwound"]

    virtual_loop.run(main())


def test_a_cancelled_task_stays_cancelled_whatever_the_call_raises() -> None:
    def call() -> None:
        try:
            park(_later(1, 100))
        except asyncio.CancelledError:
            raise ValueError("as SQLite has it") from None

    async def main() -> None:
        task = asyncio.create_task(run(call))
        await asyncio.sleep(1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    virtual_loop.run(main())


def test_parking_outside_of_run_is_an_error() -> None:
    with pytest.raises(AssertionError, match=r"inside greenlet_bridge\.run"):
        park(cast(Any, None))
