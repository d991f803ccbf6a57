"""Worker threads in the simulation: each call runs after a random delay, so calls finish in any order."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def has_workers(seed: int) -> bool:
    """Half of the seeds from 5000 on. The others include the seeds that are selected for their coverage."""
    return seed >= 5000 and seed % 8 < 4


class SimWorkers:
    """The `Workers` of one instance."""

    def __init__(self, rng: random.Random, counts: Counter[str]) -> None:
        self._rng = rng
        self._counts = counts
        self._started = self._newest_finished = 0

    async def run(self, call: Callable[[], T]) -> T:
        number = self._started = self._started + 1
        await asyncio.sleep(self._rng.choice((0.0, 0.001, 0.001, 0.02)) * self._rng.random())
        self._counts["workers_overtaken"] += number < self._newest_finished
        self._newest_finished = max(number, self._newest_finished)
        return call()
