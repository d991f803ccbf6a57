"""Extents, compared with a dictionary that has an entry for each block."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from db_instance.files.extents import NO_PAGE, Extents
from volume.errors import CorruptPage
from volume.ids import PageNumber

steps = st.lists(
    st.tuples(
        st.sampled_from(["put", "put", "cut", "take out"]),
        st.integers(0, 40),
        st.integers(1, 200),
        st.integers(1, 8),
    )
)


@settings(deadline=None)
@given(steps)
def test_extents_agree_with_a_list_of_blocks(steps: list[tuple[str, int, int, int]]) -> None:
    extents, plain = Extents(), dict[int, int]()
    for step, block, page, count in steps:
        if step == "take out":
            if block in plain:
                assert extents.cut(block, block + 1) == [(plain.pop(block), 1)]
        elif step == "cut":
            dropped = [run.page + index for run in extents.cut(block) for index in range(run.length)]
            assert dropped == [page for at, page in sorted(plain.items()) if at >= block]
            plain = {at: page for at, page in plain.items() if at < block}
        elif not plain.keys() & set(range(block, block + count)):
            extents.put(block, PageNumber(page), count)
            plain.update({block + index: page + index for index in range(count)})
        assert extents.total == len(plain)
    for found in (extents, Extents.decode(extents.encode(0, len(extents)))):
        assert {block: found.find(block)[0] for block in range(50)} == {
            block: plain.get(block, NO_PAGE) for block in range(50)
        }
        for blocks in range(50), range(1, 50, 3):
            assert found.pages_of(blocks) == [plain.get(block, NO_PAGE) for block in blocks]


@settings(deadline=None)
@given(steps)
def test_neighbours_are_one_extent(steps: list[tuple[bool, int, int, int]]) -> None:
    extents = Extents()
    for _, block, _, _ in steps:
        if not extents.find(block)[0]:
            extents.put(block, PageNumber(block + 100), 1)
    runs = [(block, block + run.length) for block, run in extents]
    assert all(end < following for (_, end), (following, _) in zip(runs, runs[1:], strict=False))


def test_unordered_extents_are_refused() -> None:
    extents = Extents()
    extents.put(0, PageNumber(7), 4)
    encoded = extents.encode(0, 1)
    with pytest.raises(CorruptPage):
        Extents.decode(encoded + encoded)
    with pytest.raises(CorruptPage):
        Extents.decode(bytes(12))
