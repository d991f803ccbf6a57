"""A page that has left the memory is logged as a difference, and that always gives the true page."""

import asyncio
import mmap
import random
import stat
import tracemalloc
from contextlib import suppress

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.files.file_names import Purpose
from native import core, has
from tests.harness.logged_pages import LoggedPages
from tests.simulation.instance import volume_files
from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import World, in_world
from volume.errors import CorruptPage
from volume.limits import KIB, MIB
from volume.page import ZERO_PAGE, unpack_page
from volume.redo_record import apply_records, is_whole
from volume_client.fingerprints import Fingerprints
from volume_client.local.cache import LocalCache
from volume_client.writing import commit_framing, redo

pytestmark = pytest.mark.skipif(not has(), reason="no C extension")

PAGE = len(ZERO_PAGE)
CACHED = 64
OTHERS = range(1_000_000, 1_000_000 + 2 * CACHED)


def _random_page(seed):
    return random.Random(seed).randbytes(PAGE)


def _patched(page, at=1000, data=b"changed"):
    return (page[:at] + data + page[at + len(data) :])[:PAGE]


def _edited(rng, page):
    at, size = rng.randrange(PAGE), rng.choice([1, 8, 104, 128, 1000, 3000])
    patched, moved = _patched(page, at, rng.randbytes(size)), page[:at] + rng.randbytes(size) + page[at:]
    others = [page, ZERO_PAGE, rng.randbytes(PAGE), rng.randbytes(128) * 32, page[at:] + page[:at]]
    return rng.choice([patched, patched, patched, moved[:PAGE], moved[-PAGE:], rng.choice(others)])


def _evict_all(log):
    """Pages that were never written leave no fingerprints."""
    for page in OTHERS:
        log.read(range(page, page + 1))
    assert all(page in OTHERS for page in log.cache.pages())


def _with_fingerprints(log, pages):
    return [page for page in pages if log.cache.fingerprints.difference(page, ZERO_PAGE)]


def _next_writer(log, **budget):
    new = LoggedPages(CACHED, **budget)
    new.stored, new._framer, new.cache.vdl = log.stored, log._framer, log.cache.vdl
    return new


@pytest.fixture(autouse=True)
def _no_page_is_whole_by_chance(monkeypatch):
    monkeypatch.setattr(redo, "_WHOLE_ONE_IN", 1 << 32)


@pytest.mark.seeds(4)
def test_a_difference_gives_the_new_page(seed):
    rng, fingerprints, page = random.Random(seed), Fingerprints(PAGE), _random_page(seed)
    for lsn in range(1, 1500):
        fingerprints.on_evicted({7: (lsn, page)})
        after = _edited(rng, page)
        base, change = fingerprints.difference(7, after)
        assert (base, unpack_page(change, page)) == (lsn, after)
        page = after


def test_every_bit_counts():
    fingerprints = Fingerprints(PAGE)
    for page in ZERO_PAGE, b"\xff" * PAGE:
        fingerprints.on_evicted({1: (1, page)})
        for at, bit in [*((at, at % 8) for at in range(PAGE)), *((at // 8, at % 8) for at in range(1024))]:
            after = _patched(page, at, bytes([page[at] ^ 1 << bit]))
            assert unpack_page(fingerprints.difference(1, after)[1], page) == after


@pytest.mark.parametrize("in_c", [True, False])
@pytest.mark.seeds(3)
def test_any_order_of_reads_commits_and_evictions_gives_the_true_pages(seed, in_c, monkeypatch):
    monkeypatch.setattr(redo, "_WHOLE_ONE_IN", 16)
    if not in_c:
        monkeypatch.setattr(commit_framing, "frame_pages", None)
    rng, log = random.Random(seed), LoggedPages(40, budget := [8 * KIB, 24 * KIB, MIB][seed])
    for _ in range(1200):
        pages = range(first := rng.randint(1, 100), first + rng.choice([1, 2, 4, 17]))
        content = {page: _edited(rng, log.stored.get(page, (0, ZERO_PAGE))[1]) for page in pages}
        match rng.randrange(8):
            case 0 | 1 | 2:
                log.read(pages)
            case 3:  # the file is deleted
                log.commit(dict.fromkeys(pages, ZERO_PAGE))
                log.cache.drop_empty(pages)
            case 4:  # the fast path books its commit
                log.stored[first] = log._framer.next_lsn, content[first]
                log.cache.commit(first, log.stored[first])
                log._framer.next_lsn += 1
            case _:
                log.commit(content, pages if rng.random() < 0.7 else ())
        fingerprints = log.cache.fingerprints
        assert fingerprints._of_tables <= fingerprints._committed <= log.cache.singles.keys()
    assert log.redo.fingerprinted_pages > (30 if budget < MIB else 300)


@pytest.mark.parametrize("read_pages", [0, 2, 32], ids=["committed", "read", "scanned"])
def test_a_small_change_has_a_small_record(read_pages):
    log, pages = LoggedPages(CACHED), range(1, 33)
    log.commit({page: _random_page(page) for page in pages}, pages)
    if read_pages:
        log = _next_writer(log)
        log.read(pages[:read_pages])
    _evict_all(log)
    moved = _random_page(2)[104:] + bytes(104)
    records = log.commit({1: _patched(_random_page(1)), 2: moved})
    assert max(map(len, records.values())) < 250
    assert log.redo.fingerprinted_pages == 2


def test_a_page_is_logged_whole_if_that_costs_hardly_more_or_it_is_empty():
    log, sparse = LoggedPages(CACHED), _patched(ZERO_PAGE)
    log.commit({1: _random_page(1), 2: _random_page(2), 3: sparse}, [1, 2, 3])
    _evict_all(log)
    large = _patched(_random_page(1), 0, _random_page(0)[:3100])
    compressible = _patched(_random_page(2), 0, b"x" * 2500)
    assert all(map(is_whole, log.commit({1: large, 2: compressible, 3: ZERO_PAGE}).values()))


def test_a_stale_fingerprint_could_not_hide_a_write():
    """The page returns to the content that the fingerprint describes."""
    log, old, new = LoggedPages(CACHED), _random_page(1), _random_page(2)
    log.cache.fingerprints.on_evicted({1: (1, old)})
    log.commit({2: old})
    log.stored[1] = 1, old
    (record,) = log.commit({1: old}).values()
    with pytest.raises(CorruptPage):
        apply_records(1, new, record)


def test_logs_leave_no_fingerprints():
    log = LoggedPages(CACHED)
    log.commit({1: _random_page(1), 2: _random_page(2)}, table_pages=[2])
    log.cache.commit(3, (2, _random_page(3)))  # on the fast path
    _evict_all(log)
    assert _with_fingerprints(log, [1, 2, 3]) == [2]


@pytest.mark.parametrize("is_update", [False, True], ids=["scan", "update"])
def test_the_budget_holds_the_newest_and_bulk_work_displaces_half(is_update):
    log, pages, bulk = LoggedPages(CACHED), range(1, 2001), range(3000, 5000)
    log.commit(dict.fromkeys([*pages, *bulk], _random_page(1)))
    log = _next_writer(log, fingerprint_bytes=256 * KIB)
    for page in pages:
        log.read(range(page, page + 1))
    _evict_all(log)
    kept = _with_fingerprints(log, pages)
    assert kept == list(pages[-len(kept) :]) and 14 < len(kept) * PAGE / (256 * KIB) < 16
    for at in range(0, len(bulk), 20):
        some = bulk[at : at + 20]
        log.commit(dict.fromkeys(some, _random_page(2)), some) if is_update else log.read(some)
    _evict_all(log)
    assert len(_with_fingerprints(log, pages)) == len(_with_fingerprints(log, bulk)) == len(kept) // 2


@pytest.mark.parametrize("local_bytes", [0, MIB])
def test_a_writer_keeps_fingerprints_only_of_what_its_local_cache_lacks(local_bytes):
    pages = range(1, 41)
    old = {page: _random_page(page) for page in pages}
    new = {page: _patched(old[page]) for page in pages}

    async def scene(world: World) -> None:
        volume = await world.open("w", cache_bytes=0)
        await volume.durable(volume.commit(old, pages))
        volume = await world.open("next", cache_bytes=0, alone=False)
        assert not any(volume._cache.fingerprints.difference(page, ZERO_PAGE) for page in pages)
        volume.use(cache := LocalCache(SimCacheFiles(world.rng, fault_rate=0.0), local_bytes))
        await until_checked(cache)
        await volume.read(pages)
        await volume.read(range(100, 140))
        await asyncio.sleep(1)  # virtual time, in which the local cache writes its pages
        before = volume.traffic()[2]
        await volume.durable(volume.commit(new, pages))
        assert volume.traffic()[2] - before < 250 * len(pages)
        counted = {each.name: each.samples[0].value for each in volume.status.metrics() if each.samples}
        assert counted["sixfold_table_pages_logged_whole"] == 0
        assert counted["sixfold_pages_logged_from_fingerprints"] == (0 if local_bytes else 40)
        assert not local_bytes or volume._cache.fingerprints._table[144:].count(0) > 32 * MIB - 145
        assert await (await world.open("last", alone=False)).read(pages) == list(new.values())

    in_world(scene)


@pytest.mark.parametrize("extends_with_zeros", [False, True])
def test_a_bulk_load_leaves_no_fingerprints_but_its_update_does(extends_with_zeros):
    names, pages = FILE_NAMES._replace(purpose=lambda _, name: Purpose.TABLE), 400

    async def scene(world: World) -> None:
        volume = await world.open("w", cache_bytes=0)
        files = volume_files(volume, SimClock(), names)
        await files.open(0, 0)
        table = await files.call(files.tree.names.create, ROOT, b"table", stat.S_IFREG | 0o600, 0, 0)
        files.tree.note_name(ROOT, b"table", table)

        async def differences_of(content):
            before = volume._redo.fingerprinted_pages
            await files.call(files.tree.write, table, 0, content)
            await files.flush()
            volume._cache.trim()
            return volume._redo.fingerprinted_pages - before

        for _ in range(2):
            if extends_with_zeros:
                await differences_of(bytes(2 * PAGE))
                await differences_of(bytes(pages * PAGE))
            loaded = [_random_page(page) for page in range(pages)]
            await differences_of(b"".join(loaded))
            assert await differences_of(b"".join(_patched(page, 1) for page in loaded)) == 0
            assert await differences_of(b"".join(_patched(page, 2) for page in loaded)) > 0.9 * pages
            await files.call(files.tree.truncate, table, 0)

    in_world(scene)


def test_bad_arguments_are_refused_and_nothing_leaks():
    table, small = mmap.mmap(-1, PAGE), mmap.mmap(-1, 1000)
    calls = [
        lambda: core.keep_fingerprints(small, {1: (1, ZERO_PAGE)}, False),
        lambda: core.keep_fingerprints(memoryview(table)[1:], {1: (1, ZERO_PAGE)}, False),
        lambda: core.keep_fingerprints(table, {0: (1, ZERO_PAGE)}, False),
        lambda: core.keep_fingerprints(table, {1: (1, ZERO_PAGE[1:])}, False),
        lambda: core.keep_fingerprints(table, {1: (1, None)}, False),
        lambda: core.forget_fingerprints(table, (-1,)),
        lambda: core.find_difference(table, 0, ZERO_PAGE),
        lambda: core.find_difference(table, 1, ZERO_PAGE[1:]),
    ]

    def use():
        for _ in range(100):
            core.keep_fingerprints(table, {1: (1 << 40, bytes(PAGE))}, False)
            assert core.find_difference(table, 1, bytes(PAGE))[0] == 1 << 40
            for call in calls:
                with suppress(ValueError, TypeError, OverflowError):
                    call()
                    pytest.fail("it was accepted")
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = use()
        assert use() - before < 2000
    finally:
        tracemalloc.stop()
