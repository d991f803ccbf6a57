import asyncio

import pytest
from structlog.testing import capture_logs

from runtime.loops import ErrorLog, Signal, poll_until, poll_until_blocking, run_loop
from tests.simulation.virtual_loop import run


def now():
    return round(asyncio.get_running_loop().time(), 6)


def later(delay_s, callback):
    asyncio.get_running_loop().call_later(delay_s, callback)


def test_wait_consumes_a_signal_and_loses_none():
    async def main():
        signal = Signal()
        signal.set()
        assert (await signal.wait(5), now()) == (True, 0)
        assert (await signal.wait(5), now()) == (False, 5)
        later(100, signal.set)
        assert (await signal.wait(), now()) == (True, 105)

    run(main())


def test_a_signal_wakes_every_task_that_watches_it():
    async def main():
        signal = Signal()

        async def watch(from_s):
            return await signal.until(lambda: now() >= from_s, 10), now()

        later(1, signal.set)
        later(2, signal.set)
        found = await asyncio.gather(*map(watch, (0, 1, 1, 2, 3)))
        assert found == [(True, 0), (True, 1), (True, 1), (True, 2), (False, 10)]

    run(main())


@pytest.mark.parametrize(
    ("interval", "wakes", "expected"),
    [
        (2.0, False, [0.5, 2, 4, 6]),
        (2.0, True, [0.5, 2, 3, 4, 6]),
        (lambda: 2.0, False, [0.5, 2.5, 4.5, 6.5]),
        (lambda: None, True, [0.5, 3]),
    ],
)
def test_a_loop_runs_at_its_interval_and_when_woken(interval, wakes, expected):
    times = []

    async def step():
        times.append(now())

    async def main():
        wake = Signal()
        later(3, wake.set)
        await asyncio.sleep(0.5)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(run_loop(step, interval, wake=wake if wakes else None), 7)

    run(main())
    assert times == expected


def test_a_loop_logs_a_repeated_error_once_and_stops_at_an_unexpected_one():
    outcomes = iter([OSError("a"), OSError("a"), OSError("b"), None, OSError("b"), KeyError("bug")])

    async def step():
        if error := next(outcomes):
            raise error

    with capture_logs() as logged, pytest.raises(KeyError):
        run(run_loop(step, 1.0, errors=ErrorLog("step.failed", OSError, cluster="main")))
    assert [each["reason"] for each in logged] == ["OSError: a", "OSError: b", "OSError: b"]
    assert {(each["event"], each["cluster"]) for each in logged} == {("step.failed", "main")}


def test_a_poll_checks_once_more_at_its_deadline_and_never_interrupts_a_check():
    async def slow():
        await asyncio.sleep(10)
        return False

    async def main():
        assert (await poll_until(lambda: now() >= 3, 1, 3), now()) == (True, 3)
        assert (await poll_until(lambda: False, 1, 3), now()) == (False, 6)
        assert (await poll_until(slow, 1, 3), now()) == (False, 16)

    run(main())


def test_a_blocking_poll_reports_whether_the_condition_held():
    assert poll_until_blocking(iter([False, False, True]).__next__, 0, 60)
    assert not poll_until_blocking(lambda: False, 0, 0)
