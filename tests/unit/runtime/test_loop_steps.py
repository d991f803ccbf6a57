"""Every long step of the event loop is counted, wherever it runs. Waiting is not, also in a fast path."""

import asyncio
import socket
import threading
import time

import pytest
import uvloop
from structlog.testing import capture_logs

from runtime import loop_steps
from runtime.fast_path import LoopMonitor
from runtime.loop_steps import LoopSteps, timing_steps

HELD_S = 0.6


def _blocked_s(start) -> float:
    """Return the time that is counted while `start(done)` arranges for some work."""

    async def main() -> None:
        with timing_steps():
            done = asyncio.Event()
            start(done.set)
            await done.wait()
            await asyncio.sleep(0.01)

    before_s = LoopSteps.blocked_s
    uvloop.run(main())
    return LoopSteps.blocked_s - before_s


def _in_timer(work):
    return lambda done: asyncio.get_running_loop().call_later(0.01, lambda: (work(), done()))


def _in_reader(work):
    def start(done) -> None:
        loop, (ours, theirs) = asyncio.get_running_loop(), socket.socketpair()
        loop.add_reader(
            ours.fileno(), lambda: (work(), loop.remove_reader(ours.fileno()), ours.close(), done())
        )
        # The loop's first step may be late, and a timer of its own would leave it work to do.
        loop.call_later(0.01, threading.Timer(0.2, theirs.close).start)

    return start


@pytest.mark.parametrize("where", [_in_timer, _in_reader])
def test_a_blocked_loop_is_counted_and_logged(where):
    with capture_logs() as logged:
        assert _blocked_s(where(lambda: time.sleep(HELD_S))) > 0.9 * HELD_S
    assert LoopSteps.longest_s > 0.9 * HELD_S
    assert [each["event"] for each in logged] == ["event_loop.blocked"]


def test_waiting_is_not_counted():
    assert _blocked_s(lambda done: asyncio.get_running_loop().call_later(1.1, done)) < 1.0


def test_a_fast_path_counts_only_beyond_the_time_that_it_was_given(monkeypatch):
    monkeypatch.setattr(loop_steps, "LONG_IDLE_TICK_S", 3600.0)  # no timer shortens the run
    given_s = []

    def run(overrun_s: float) -> None:
        monitor = LoopMonitor.of_running_loop()
        given_s.append(monitor.state().idle_ms / 1000)
        time.sleep(given_s[-1] + overrun_s)
        monitor.update_time()

    blocked_s = _blocked_s(_in_reader(lambda: run(0.0)))
    assert blocked_s < 0.9 * given_s[0] or not given_s[0]  # a loop that has other work gives no time
    assert _blocked_s(_in_reader(lambda: run(HELD_S))) > 0.9 * HELD_S
