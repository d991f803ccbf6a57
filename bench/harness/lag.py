"""Measures a reader's lag under load. The probe writes nothing, and sends only a few queries."""

import random
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from threading import Event
from typing import Final, Protocol

from bench.harness.errors import BenchFailed

PAUSE_S: Final = (0.05, 0.15)
"""The range of the pause between two probes. It is random, so that probes do not align with a timer of the database."""

SAMPLE_EVERY_S: Final = 0.1
POLL_S: Final = 0.001
LAG_S_MAX: Final = 300.0


class Replication(Protocol):
    """Connections to a writer and to one of its readers."""

    def position(self) -> str:
        """Return the end of the writer's durable log."""
        ...

    def has_replayed(self, position: str) -> bool: ...


def lag_ms(replication: Replication) -> float:
    """Measure the time until the reader has replayed everything that the writer has committed by now."""
    position, began_s = replication.position(), time.monotonic()
    while not replication.has_replayed(position):
        if (waited_s := time.monotonic() - began_s) > LAG_S_MAX:
            raise BenchFailed(f"the reader has not replayed {position} after {LAG_S_MAX:.0f} s")
        time.sleep(max(POLL_S, waited_s / 10))
    return 1000 * (time.monotonic() - began_s)


def until_replayed(connections: AbstractContextManager[Replication | None]) -> None:
    """Wait until the reader, if there is one, has caught up."""
    with connections as replication:
        if replication:
            lag_ms(replication)


@contextmanager
def probing(replication: Replication) -> Iterator[list[float]]:
    """Collect lags, in milliseconds, until the block is left."""
    lags, stop = list[float](), Event()

    def probe() -> None:
        previous = replication.position()
        while not stop.wait(random.uniform(*PAUSE_S)):
            # While the clients still connect, nothing is written, and a lag of zero would improve the result.
            if (position := replication.position()) != previous:
                lags.append(lag_ms(replication))
            previous = position

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(probe)
        try:
            yield lags
        finally:
            stop.set()
        running.result()


@contextmanager
def sampling(replications: Sequence[Replication]) -> Iterator[Callable[[], list[float]]]:
    """Sample the age of the oldest position that a reader lacks. Yield a function that takes the new samples, in seconds.

    This is coarser than `probing`, but keeps its pace while a reader is minutes behind.
    """
    lags_s, stop = deque[float](), Event()

    def sample() -> None:
        pending = deque[tuple[float, str]]()
        while replications and not stop.wait(SAMPLE_EVERY_S):
            while pending and all(each.has_replayed(pending[0][1]) for each in replications):
                pending.popleft()
            lags_s.append(time.monotonic() - pending[0][0] if pending else 0.0)
            position = replications[0].position()
            pending.append((time.monotonic(), position))

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(sample)
        try:
            yield lambda: [lags_s.popleft() for _ in range(len(lags_s))]
        finally:
            stop.set()
        running.result()
