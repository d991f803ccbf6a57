"""An in-memory object store that fails, is slow, loses responses, reports conflicts, and lists empty pages.

A request takes effect when it arrives, even if its sender has timed out or died by then.
"""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from volume.errors import ObjectExists, ObjectMissing, StoreUnavailable

T = TypeVar("T")

_PAGE_NAMES: Final = 10
_DEADLINE_S: Final = 1.0


@dataclass(slots=True)
class StoreFaults:
    """The store's current faults, each as a fraction of the requests."""

    refused: float = 0.0
    slow: float = 0.0
    answer_lost: float = 0.0
    empty_page: float = 0.0
    """The names on such a page are missing from the listing."""
    conflict: float = 0.0
    """S3's 409: a conditional write stores nothing, and fails as if the object existed."""
    full: float = 0.0
    """Only writes are rejected."""


class SimObjects:
    """The simulated object store."""

    url = "/simulated"

    def __init__(
        self, rng: random.Random, stored: dict[str, bytes] | None = None, way_s: float = 0.002
    ) -> None:
        self.stored = {} if stored is None else stored
        self.faults = StoreFaults()
        self.deleted = Counter[str]()
        """By top-level directory."""
        self._rng = rng
        self._way_s = way_s
        self._asked = asyncio.Event()

    async def until_asked(self) -> None:
        """Return while one of the next requests is in flight."""
        for _ in range(self._rng.randint(1, 30)):
            self._asked.clear()
            await self._asked.wait()

    async def put(self, name: str, data: bytes, *, replace: bool = False) -> None:
        def write() -> bool:
            if allowed := replace or name not in self.stored:
                self.stored[name] = data
            return allowed

        if self._happens(self.faults.full):
            await asyncio.sleep(self._way_s)
            raise StoreUnavailable(f"write {name}: no space left")
        if not replace and self._happens(self.faults.conflict):
            await self._request(lambda: None)
            raise ObjectExists(f"write {name}: it exists")
        # A client that retries after a lost response finds its own object.
        if not await self._request(write) or (not replace and self._happens(self.faults.answer_lost)):
            raise ObjectExists(f"write {name}: it exists")

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        if (data := await self._request(lambda: self.stored.get(name))) is None:
            raise ObjectMissing(f"{self.url} has no {name}")
        return data[offset:][:size]

    async def listing(self, folder: str = "", after: str = "") -> AsyncGenerator[dict[str, int], None]:
        last = after
        while True:
            page = await self._request(partial(self._page, folder and f"{folder}/", last))
            yield {} if self._happens(self.faults.empty_page) else page
            if len(page) < _PAGE_NAMES:
                return
            last = max(page)

    def _page(self, prefix: str, last: str) -> dict[str, int]:
        names = sorted(name for name in self.stored if name > last and name.startswith(prefix))
        return {name: len(self.stored[name]) for name in names[:_PAGE_NAMES]}

    async def delete(self, names: Sequence[str]) -> None:
        for name in self._rng.sample(list(names), len(names)):
            if await self._request(partial(self.stored.pop, name, None)) is not None:
                self.deleted[name.partition("/")[0]] += 1

    def _happens(self, share: float) -> bool:
        return share > 0 and self._rng.random() < share

    async def _request(self, work: Callable[[], T]) -> T:
        if not self._way_s:
            return work()
        self._asked.set()
        way_s = self._rng.uniform(0, 6 * _DEADLINE_S if self._happens(self.faults.slow) else self._way_s)
        answers: list[T] = []
        if not self._happens(self.faults.refused):
            asyncio.get_running_loop().call_later(way_s, lambda: answers.append(work()), context=Context())
        await asyncio.sleep(min(way_s + 0.001, _DEADLINE_S))
        if not answers or self._happens(self.faults.answer_lost):
            raise StoreUnavailable(f"ask {self.url}: no answer")
        return answers[0]
