"""A read returns the newest committed content, despite concurrent commits, evictions and fetches."""

import asyncio
import random
from functools import partial

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.simulation.virtual_loop import run
from volume.errors import PeerUnavailable, StaleEpoch
from volume.ids import GroupId, Lsn, PageNumber, group_of
from volume.limits import READ_PAGES_MAX
from volume.page import ZERO_PAGE
from volume_client import page_cache
from volume_client.lifetime import Lifetime
from volume_client.page_cache import PageCache
from volume_client.reading.read_batcher import ReadBatcher
from volume_client.versions import DATA, LSN, Version, Versions

_SMALL = 4


class Storage:
    """A storage stub that knows every version, and later returns what was durable at the time of the request."""

    def __init__(self, rng: random.Random, pages_per_group: int) -> None:
        self.versions: dict[PageNumber, list[Version]] = {}
        self.vdl = Lsn(0)
        self.asked: list[list[PageNumber]] = []
        self._rng = rng
        self._pages_per_group = pages_per_group

    async def fetch(self, group: GroupId, pages: list[PageNumber]) -> Versions:
        assert {group_of(page, self._pages_per_group) for page in pages} == {group}
        self.asked.append(pages)
        found = [self.newest(page, self.vdl) for page in pages]
        await asyncio.sleep(self._rng.random())
        return Versions.of(found)

    def begin_fetch(self, group: GroupId, pages: list[PageNumber], done) -> None:
        found = Versions.of(self.newest(page, self.vdl) for page in pages)
        answer = self._rng.choice([found, found, PeerUnavailable("try again")])
        self.asked += [pages] if answer is found else []
        asyncio.get_running_loop().call_later(self._rng.random(), done, answer)

    def newest(self, page: PageNumber, lsn: Lsn) -> Version:
        known = [version for version in self.versions.get(page, ()) if version[LSN] <= lsn]
        return known[-1] if known else (Lsn(0), ZERO_PAGE)


commits = st.tuples(st.just("commit"), st.sets(st.integers(1, 8), min_size=1, max_size=3))
reads = st.tuples(st.just("read"), st.lists(st.integers(1, 8), min_size=1, max_size=6))
empties = st.tuples(st.just("empty"), st.sets(st.integers(1, 8), min_size=1, max_size=3))
scans = st.tuples(st.just("scan"), st.builds(range, st.integers(1, 4), st.integers(5, 9)))
directs = st.tuples(st.just("direct"), st.integers(1, 7).map(lambda first: range(first, first + 2)))
others = st.tuples(st.sampled_from(["durable", "pass", "give up"]), st.integers(0, 5))


@settings(max_examples=100, deadline=None)
@example([("direct", range(1, 3)), ("commit", {2}), ("durable", 0), ("commit", {5})], 0, 1)
@example([("commit", {2}), ("direct", range(1, 3))], 16, 1)
@given(
    st.lists(st.one_of(commits, empties, reads, scans, scans, directs, others), max_size=40),
    st.sampled_from([0, 1, 3, 6, 16]),
    st.integers(0, 99),
)
def test_reads_give_the_newest_content(steps: list[tuple[str, object]], cached_pages: int, seed: int) -> None:
    async def main() -> None:
        rng = random.Random(seed)
        storage, lifetime = Storage(rng, _SMALL), Lifetime(rng, StaleEpoch)
        cache = PageCache(cached_pages * page_cache.BYTES_PER_PAGE, Lsn(0))
        pages = ReadBatcher(cache, _SMALL, storage.fetch, storage.begin_fetch, lifetime)
        last = Lsn(0)

        async def read(wanted: list[PageNumber]) -> None:
            found = await pages.read(wanted)
            assert found == [storage.newest(page, last)[DATA] for page in wanted]

        def check_memory() -> None:
            for page in map(PageNumber, range(1, 9)):
                assert cache.get(page) in (None, storage.newest(page, last))
                run = range(page, min(9, page + 3))
                assert pages.get_run(run) in (
                    None,
                    b"".join(storage.newest(each, last)[DATA] for each in run),
                )

        async def scan(run: range) -> None:
            fetched = asyncio.Event()
            pages.prefetch([run], keep=True, then=fetched.set)
            await fetched.wait()
            check_memory()

        wrong = []

        def check_direct(run: range, content: bytes | None) -> None:
            if content not in (None, b"".join(storage.newest(page, last)[DATA] for page in run)):
                wrong.append(run)

        reading = []
        for step, what in steps:
            check_memory()
            if step in ("commit", "empty"):
                for page in sorted(what):
                    last = Lsn(last + 1)
                    content = f"{page} at {last}".encode().ljust(len(ZERO_PAGE))
                    version = (last, content if step == "commit" else ZERO_PAGE)
                    storage.versions.setdefault(page, []).append(version)
                    cache.commit(page, version)
                cache.trim()
            elif step == "read":
                reading.append(asyncio.create_task(read(what)))
            elif step == "scan":
                reading.append(asyncio.create_task(scan(what)))
            elif step == "direct":
                pages.read_directly(what, partial(check_direct, what), keep=True)
            elif step == "durable":
                cache.vdl = storage.vdl = Lsn(max(storage.vdl, last - what))
                cache.drop_empty(map(PageNumber, range(1, 9)))
            elif step == "pass":
                await asyncio.sleep(what / 10)
            elif reading:
                reading[what % len(reading)].cancel()
        for task in reading:
            if not task.cancelled() and not task.cancelling():
                await task
        await asyncio.sleep(2)
        assert not wrong
        assert not cache._held, "nothing stays held"
        cache.trim()
        check_memory()
        assert cache.size_bytes // page_cache.BYTES_PER_PAGE <= max(cached_pages, storage.vdl < last and 16)
        await lifetime.stop()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(page_cache, "_PAGES_MIN", 0)
        patch.setattr(page_cache, "_SCAN_PAGES", 3)
        run(main())


def test_reads_of_one_turn_share_requests_for_neighbouring_pages() -> None:
    async def main() -> None:
        rng, geometry = random.Random(1), 10_000
        storage, lifetime = Storage(rng, geometry), Lifetime(rng, StaleEpoch)
        pages = ReadBatcher(
            PageCache(1 << 22, Lsn(0)), geometry, storage.fetch, storage.begin_fetch, lifetime
        )
        many = [PageNumber(number) for number in range(600, 0, -1)]
        await asyncio.gather(pages.read([PageNumber(700)]), pages.read(many), pages.read(many[:20]))
        assert [len(asked) for asked in storage.asked] == [
            READ_PAGES_MAX,
            READ_PAGES_MAX,
            601 - 2 * READ_PAGES_MAX,
        ]
        assert storage.asked[0][:3] == [1, 2, 3]
        await pages.read(many)
        assert len(storage.asked) == 3, "all of them are in memory"
        await lifetime.stop()

    run(main())


def _batcher(cached_pages: int) -> tuple[ReadBatcher, Storage, Lifetime]:
    rng = random.Random(1)
    storage, lifetime = Storage(rng, 1000), Lifetime(rng, StaleEpoch)
    cache = PageCache(cached_pages * page_cache.BYTES_PER_PAGE, Lsn(0))
    return ReadBatcher(cache, 1000, storage.fetch, storage.begin_fetch, lifetime), storage, lifetime


def test_a_scan_asks_for_each_page_once_and_in_the_largest_requests() -> None:
    async def main() -> None:
        (pages, storage, _), found = _batcher(4000), asyncio.Queue[object]()
        pages.prefetch([range(700, 800)], keep=True)
        run = range(400, 1100)
        pages.prefetch([run], keep=True, then=lambda: found.put_nowait(pages.get_run(run)))
        assert await found.get() == ZERO_PAGE * len(run)
        await pages.read([PageNumber(500)])
        asked = sorted((each[0], each[-1]) for each in storage.asked)
        assert asked == [(400, 655), (656, 699), (700, 799), (800, 1000), (1001, 1099)]

    run(main())


@pytest.mark.parametrize("is_durable", [False, True])
@pytest.mark.parametrize("commit_after_s", [None, 0.0, 2.0])
def test_a_run_never_gives_a_page_that_a_commit_has_changed(
    commit_after_s: float | None, is_durable: bool
) -> None:
    async def main() -> None:
        (pages, _, _), page, version = _batcher(64), PageNumber(5), (Lsn(1), b"x" * len(ZERO_PAGE))
        cache = pages.cache
        if commit_after_s is None:
            cache.commit(page, version)
        pages.prefetch([range(1, 21)], keep=True)
        if commit_after_s is not None:
            await asyncio.sleep(commit_after_s)
            cache.commit(page, version)
        await asyncio.sleep(2)
        assert pages.get_run(range(4, 6)) == ZERO_PAGE + version[DATA]
        cache.vdl = Lsn(is_durable)
        await pages.read([PageNumber(other) for other in range(100, 150)])
        assert cache.get(page) == (None if is_durable else version)
        assert cache.get(PageNumber(4)) == (0, ZERO_PAGE)

    run(main())


def test_scans_get_half_of_the_memory_and_give_it_back() -> None:
    async def main() -> None:
        pages, _, _ = _batcher(1024)
        pages.prefetch([range(1, 5001)], keep=True)
        await asyncio.sleep(10)
        assert 256 < len(pages.cache.pages()) <= 512
        for first in range(6000, 8500, 100):
            await pages.read([PageNumber(page) for page in range(first, first + 100)])
        assert len(pages.cache.pages()) == 1024 and min(pages.cache.pages()) > 5000

    run(main())


def test_the_end_of_the_volume_ends_the_wait_for_a_run() -> None:
    async def main() -> None:
        (pages, _, lifetime), fetched = _batcher(64), asyncio.Event()
        pages.prefetch([range(1, 21)], keep=True, then=fetched.set)
        await lifetime.stop()
        await fetched.wait()
        assert pages.get_run(range(1, 21)) is None

    run(main())


def test_a_small_read_waits_for_the_request_that_has_its_pages() -> None:
    async def main() -> None:
        rng = random.Random(1)
        storage, lifetime = Storage(rng, 1000), Lifetime(rng, StaleEpoch)
        pages = ReadBatcher(PageCache(1 << 20, Lsn(0)), 1000, storage.fetch, storage.begin_fetch, lifetime)
        scattered, block, fetched = [1, 2, 7, 8, 20, 21], range(7, 9), asyncio.Event()
        reading = asyncio.create_task(pages.read(scattered))
        await asyncio.sleep(0)
        assert not pages.read_directly(block, print, keep=True)
        pages.prefetch([block], keep=True, then=fetched.set)
        await fetched.wait()
        assert pages.get_run(block) == 2 * ZERO_PAGE
        await reading
        assert storage.asked == [scattered]

    run(main())
