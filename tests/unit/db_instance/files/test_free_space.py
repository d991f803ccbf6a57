"""A free page is allocated once, and again only after the commit that freed it is durable."""

from itertools import count

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from db_instance.files.free_runs import FreeRuns
from db_instance.files.free_space import FreeSpace
from db_instance.files.pages import GROUP_PAGES, Run, VolumeTooSmall, split
from db_instance.files.stale_pages import StalePages
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume
from volume.ids import Lsn, PageNumber


def free_space(volume: VolumeInMemory, size_pages: int) -> FreeSpace:
    space = FreeSpace(WholeVolume(volume.stored), lambda: volume.durable)
    space.size_pages = size_pages
    return space


def use_all(space: FreeSpace) -> int:
    for used in count():
        try:
            space.need(1)
        except VolumeTooSmall:
            return used
        space.allocate(1)
    raise AssertionError


def test_a_freed_page_waits_until_its_commit_is_durable() -> None:
    volume = VolumeInMemory()
    space = free_space(volume, 1000)
    space.need(10)
    freed = space.allocate(10)
    use_all(space)
    space.free(freed)
    assert use_all(space) == 0
    space.free_after(Lsn(7), space.take_freed())
    volume.durable = Lsn(6)
    assert use_all(space) == 0
    volume.durable = Lsn(7)
    assert use_all(space) == 10


def test_a_new_instance_finds_the_same_pages_free() -> None:
    volume = VolumeInMemory()
    space = free_space(volume, 2 * GROUP_PAGES)
    space.need(GROUP_PAGES)
    taken = space.allocate(GROUP_PAGES)
    space.free([Run(taken[0].page, 5)])
    volume.commit(space.take_bitmaps())
    later = free_space(volume, 2 * GROUP_PAGES)
    later.need(1)
    assert later.allocate(5, near=taken[0].page) == [Run(taken[0].page, 5)]


def test_files_that_grow_side_by_side_do_not_split_each_other() -> None:
    space = free_space(VolumeInMemory(), 10_000)
    last = [0, 0, 0]
    jumps = 0
    for _ in range(256):
        for file in range(3):
            space.need(2)
            (run,) = space.allocate(2, last[file] + 1 if last[file] else 0)
            jumps += run.page != last[file] + 1
            last[file] = run.page + 1
    assert jumps <= 3 * (1 + 512 // 64)


def test_reserved_pages_are_used_when_nothing_else_is_left() -> None:
    space = free_space(VolumeInMemory(), 1000)
    space.need(2)
    space.allocate(1, near=900)
    free_before = use_all(space)
    assert free_before + 1 == 1000 - 4 - 300  # The format's own pages, and those always kept.


def test_a_volume_that_grows_is_used_to_its_end() -> None:
    space = free_space(VolumeInMemory(), 1000)
    use_all(space)
    with pytest.raises(VolumeTooSmall) as small:
        space.need(500)
    space.size_pages = small.value.pages
    space.need(500)
    assert sum(run.length for run in space.allocate(500)) == 500
    assert PageNumber(1000) < space.allocate(1)[0].page <= space.size_pages


def test_new_data_takes_the_room_of_deleted_data() -> None:
    volume = VolumeInMemory()
    space = free_space(volume, 3 * GROUP_PAGES)
    space.need(70_000)
    tables = [space.allocate(10_000) for _ in range(7)]
    before = space.use()
    for round in range(1, 20):
        deleted = tables.pop(round * 5 % 7)
        space.free(deleted)
        space.free_after(Lsn(round), space.take_freed())
        volume.durable = Lsn(round)
        space.need(10_000)
        tables.append([])
        while sum(run.length for run in tables[-1]) < 10_000:  # as a file is committed: in portions
            last = tables[-1][-1] if tables[-1] else None
            tables[-1] += space.allocate(250, last.page + last.length if last else 0)
        assert space.use() == before
    assert max(map(len, tables)) < 100, "and in long pieces"


def test_the_high_water_mark_falls() -> None:
    space = free_space(VolumeInMemory(), 3 * GROUP_PAGES)
    space.need(2 * GROUP_PAGES)
    nothing = space.use()
    low, high = space.allocate(1000), space.allocate(GROUP_PAGES)
    assert space.use().pages == nothing.pages + 1000 + GROUP_PAGES + 1, "a second bitmap is used"
    assert space.use().last_page == max(run.page + run.length - 1 for run in high)
    space.free(high)
    assert space.use().last_page == low[0].page + 999
    space.free(low)
    assert space.use() == nothing


def test_a_new_instance_continues_making_free_pages_empty() -> None:
    volume = VolumeInMemory()
    space = free_space(volume, 2 * GROUP_PAGES)
    space.need(100)
    (table,) = space.allocate(100)
    space.free([table])
    assert space.take_stale(200) == [], "the last durable commit still needs them"
    bitmaps, freed = space.take_bitmaps(), space.take_freed()
    assert space.take_stale(200) == [], "the commit that frees them is under way"
    space.free_after(volume.commit(bitmaps), freed)
    assert not space.take_bitmaps(), "they are not empty yet"

    later = free_space(volume, 2 * GROUP_PAGES)
    while later.load_more():
        pass
    stale = set(later.take_stale(GROUP_PAGES))
    assert stale >= set(range(table.page, table.page + 100))
    assert later.take_stale(1) == []
    volume.commit(later.take_bitmaps())

    last = free_space(volume, 2 * GROUP_PAGES)
    while last.load_more():
        pass
    assert last.take_stale(1) == [], "all of them are empty"


@settings(max_examples=150, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(["take", "free", "durable", "empty"]), st.integers(1, 9)), max_size=40)
)
def test_a_page_in_use_is_never_emptied(steps: list[tuple[str, int]]) -> None:
    volume = VolumeInMemory()
    space = free_space(volume, 1000)
    files: list[list[Run]] = []
    freed: list[tuple[Lsn, list[Run]]] = []
    for lsn, (step, number) in enumerate(steps, 1):
        if step == "take":
            space.need(number)
            files.append(space.allocate(number))
        elif step == "free" and files:
            freed.append((Lsn(lsn), files.pop(number % len(files))))
            space.free(freed[-1][1])
            space.free_after(Lsn(lsn), space.take_freed())
        elif step == "durable":
            volume.durable = Lsn(max(volume.durable, lsn - number))
        elif step == "empty":
            needed = [*files, *(runs for at, runs in freed if at > volume.durable)]
            pages = {page for runs in needed for run in runs for page in range(run.page, sum(run))}
            assert not pages & set(space.take_stale(number))


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.booleans(), st.integers(1, 90), st.integers(0, 400)), max_size=40))
def test_free_runs_agree_with_a_set_of_pages(steps: list[tuple[bool, int, int]]) -> None:
    runs, free = FreeRuns(), set[int]()
    for take, number, page in steps:
        if take and number <= len(free):
            taken = [page for run in runs.take(number, page) for page in range(run.page, sum(run))]
            assert len(taken) == number == len(free & set(taken))
            free -= set(taken)
        elif not free & set(range(page, page + number)):
            runs.add(Run(PageNumber(page), number))
            free |= set(range(page, page + number))
    if free:
        assert sum(run.length for run in runs.take(len(free))) == len(free)


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.sampled_from("aart"), st.integers(1, 20), st.integers(0, 50)), max_size=20))
def test_stale_pages_agree_with_a_set_of_pages(steps: list[tuple[str, int, int]]) -> None:
    stale, plain = StalePages(), set[int]()
    for step, number, page in steps:
        page += GROUP_PAGES - 30  # some in one group, some in the next
        run = Run(PageNumber(page), number)
        if step == "a":
            stale.add([run])
            plain |= set(range(page, page + number))
        elif step == "r":
            for piece in split(run):
                stale.remove(*piece)
            plain -= set(range(page, page + number))
        else:
            taken = stale.take(number)
            assert sorted(taken) == sorted(plain)[-number:]
            plain -= set(taken)
        assert bool(stale) == bool(plain)
