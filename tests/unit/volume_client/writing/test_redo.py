"""For any commit, applying its records to the old pages yields the new pages."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE
from volume.redo_record import FLAG_CPL, FLAG_WHOLE_PAGE, RedoRecord, apply_records, encode_record
from volume_client.page_cache import PageCache
from volume_client.writing import redo
from volume_client.writing.redo import Redo

contents = st.binary(max_size=30).map(lambda data: data * (PAGE_SIZE_BYTES // max(1, len(data))))
pages = st.dictionaries(
    st.integers(1, 3), contents.map(lambda data: data.ljust(PAGE_SIZE_BYTES, b"\0")), max_size=3
)


@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(pages, st.sets(st.integers(1, 3))), max_size=8), st.sampled_from([1, 2, 256]))
def test_records_give_the_pages(commits: list[tuple[dict, set]], whole_one_in: int) -> None:
    """Some pages are evicted after each commit, as with a small cache."""
    cache, known, lsn = PageCache(1 << 20, Lsn(0)), {}, 0
    maker = Redo(cache, 0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(redo, "_WHOLE_ONE_IN", whole_one_in)
        for content, forgotten in commits:
            changes = maker.changes_of(content, 5.0, 100)
            changed = {
                page for page, data in content.items() if cache.get(page) is None or known[page] != data
            }
            assert {change.page for change in changes} == changed
            assert [bool(change.flags & FLAG_CPL) for change in changes] == [False] * (len(changes) - 1) + [
                True
            ] * bool(changes)
            for change in changes:
                lsn += 1
                record = RedoRecord(Lsn(lsn), Lsn(0), change.page_prev_lsn, change.page, *change[2:])
                after = apply_records(change.page, known.get(change.page, ZERO_PAGE), encode_record(record))
                assert after == content[change.page]
                known[change.page] = after
                cache.commit(change.page, (Lsn(lsn), after))
                assert change.flags & FLAG_WHOLE_PAGE or whole_one_in > 1
            for page in forgotten:
                cache._pages.pop(page, None)


def test_commit_times_never_decrease() -> None:
    maker, times = Redo(PageCache(0, Lsn(0)), 4_000_000), []
    for count, now in enumerate([3.0, 5.0, 4.0]):
        (change,) = maker.changes_of({PageNumber(1): bytes([count]) * PAGE_SIZE_BYTES}, now, 100)
        record = RedoRecord(Lsn(1), Lsn(0), change.page_prev_lsn, change.page, *change[2:])
        times.append(record.commit_stamp)
    assert times == [(4_000_000, 100), (5_000_000, 100), (5_000_000, 100)]
