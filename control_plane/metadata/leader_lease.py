"""The leader's lease in etcd. A thread renews it, so that a busy event loop does not lose the leadership."""

import threading
from collections.abc import Callable
from functools import partial
from typing import Final

from runtime.clock import Clock

STALL_S_MAX: Final = 10.0
"""Renewals stop when the event loop has not run for this long, so that a hung leader is replaced."""

_RENEWALS_PER_LEASE: Final = 5

Renew = Callable[[Callable[[int], None]], None]
"""Sends one renewal without waiting.

If etcd responds, the callback gets the remaining seconds, in any thread.
"""


class LeaderLease:
    """The local view of the lease. It expires here before it does in etcd, and never becomes valid again."""

    def __init__(self, renew: Renew, ttl_s: int, sent_s: float, clock: Clock) -> None:
        """`sent_s` is the monotonic time before the request that granted the lease was sent."""
        self._renew = renew
        self._clock = clock
        # The event loop shows that it runs once per interval, so a longer one would look like a stall.
        self._interval_s = min(ttl_s, STALL_S_MAX) / _RENEWALS_PER_LEASE
        self._until_s = sent_s + ttl_s
        self._loop_ran_s = clock.monotonic()
        self._lock = threading.Lock()
        self._ended = threading.Event()

    def is_valid(self) -> bool:
        with self._lock:
            return self._is_valid()

    async def hold(self) -> None:
        """Renew the lease until it expires or this call is cancelled."""
        thread = threading.Thread(target=self._keep_renewing, name="leader lease", daemon=True)
        thread.start()
        try:
            while self.is_valid():
                self._loop_ran_s = self._clock.monotonic()
                await self._clock.sleep(self._interval_s)
        finally:
            self.end()
            thread.join()  # the thread never waits for etcd

    def end(self) -> None:
        self._ended.set()

    def _is_valid(self) -> bool:
        if self._clock.monotonic() >= self._until_s:
            self.end()
        return not self._ended.is_set()

    def _keep_renewing(self) -> None:
        """Send overlapping renewals, so that a late response still counts and a lost one delays no other."""
        while self.is_valid():
            if (now_s := self._clock.monotonic()) - self._loop_ran_s < STALL_S_MAX:
                self._renew(partial(self._on_answer, now_s))
            self._ended.wait(self._interval_s)

    def _on_answer(self, sent_s: float, left_s: int) -> None:
        with self._lock:
            if left_s > 0 and self._is_valid():
                self._until_s = max(self._until_s, sent_s + left_s)
            else:
                self.end()
