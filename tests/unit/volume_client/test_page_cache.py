"""The page cache evicts its least recently used pages in batches, and only those that storage can return."""

import pytest

from volume.page import ZERO_PAGE
from volume_client.page_cache import BYTES_PER_PAGE, PageCache

PAGES = 320


@pytest.fixture
def cache():
    """One page over its budget. Each page's LSN is its number."""
    pages = dict.fromkeys(range(1, PAGES + 2), ZERO_PAGE)
    cache = PageCache(PAGES * BYTES_PER_PAGE, 0)
    cache.commit_all(list(pages), 1, pages)
    return cache


def _evicted(cache):
    cache.trim()
    return [page for page in range(1, PAGES + 2) if not cache.knows(page)]


def test_a_batch_spares_the_pages_that_were_used_or_are_held(cache):
    cache.get(1)
    cache.commit(2, (400, ZERO_PAGE))
    cache.commit_all([3], 401, {3: ZERO_PAGE})
    cache.hold([4])
    cache.peek_all([5])
    cache.vdl = 401
    assert _evicted(cache) == _evicted(cache) == list(range(5, 15))
    assert cache.evicted_lsn == 14


def test_a_batch_ends_at_the_vdl(cache):
    cache.vdl = 3
    assert _evicted(cache) == [1, 2, 3]
    assert cache.evicted_lsn == 3


def test_the_latest_emptied_pages_do_not_make_other_reads_look_stale(cache):
    cache.vdl = PAGES + 1
    for page in range(101, 117):
        cache.drop_empty([page])
    assert cache.evicted_lsn == 116 and not cache.may_have_changed([1000, 100], 0)
    assert cache.may_have_changed([1000, 101], 100) and not cache.may_have_changed([101], 101)
    cache.drop_empty([117])
    assert cache.may_have_changed([101], 100) and not cache.may_have_changed([101], 101)


def test_an_evicted_page_may_have_changed_up_to_its_lsn(cache):
    cache.vdl = 3
    assert _evicted(cache) == [1, 2, 3]
    assert cache.may_have_changed([3], 2) and not cache.may_have_changed([3], 3)
