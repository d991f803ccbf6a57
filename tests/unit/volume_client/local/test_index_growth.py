"""Pages far into a large volume extend the local cache's index in steps, and its bitmaps not at all."""

import pytest

from volume.page import ZERO_PAGE
from volume_client.local import index


@pytest.mark.parametrize("is_committed", [False, True])
def test_far_pages_are_admitted_after_some_steps(is_committed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index, "_GROWTH_SLOTS", 10)
    cache, run, counts = index.CacheIndex(100), range(25, 27), []
    for _ in range(3):
        if is_committed:
            cache.admit_each(dict.fromkeys(run, (1, ZERO_PAGE)))
        else:
            cache.admit(run, 2 * ZERO_PAGE, [1, 1])
        counts.append(cache.count)
    assert counts == [0, 0, 2] and cache.confirms(run, 2 * ZERO_PAGE)


def test_a_single_far_page_does_not_extend_the_index() -> None:
    cache = index.CacheIndex(1 << 20)
    assert not cache.admit(range(32_770, 32_771), ZERO_PAGE, [1]) and not cache.portions()
