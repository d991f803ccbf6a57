"""A fork and its source keep sharing files through compaction, and never use an image of another history."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage_node.compaction import constants
from storage_node.compaction.sharing import image_fits
from tests.simulation.sim_disk import SimDisk
from tests.unit.storage_node.branches import Branch, compact, node_on, with_source
from tests.unit.storage_node.log_model import framed
from volume.ids import Epoch, Lsn


def test_an_unwritten_fork_links_the_images_of_its_source_and_has_nothing_of_its_own() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(40)
        fork = await source.fork()
        await source.write(20)
        await source.expire_history()
        await compact(source.node)
        assert (fork.searched(), fork.own()) == (["image"], [])
        for _ in range(5):
            await source.write(8)
            await compact(source.node)
        assert fork.own() == [], "the source merges only the images above the fork's end"
        again = node_on(disk.crash())
        await again.open()
        fork.check(again)

    with_source(work)


def test_an_image_that_a_fork_makes_of_inherited_deltas_is_linked_by_the_others() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(3)
        fork, sibling = await source.fork(), await source.fork()
        await fork.write(4)
        await compact(source.node)
        assert source.searched() == sibling.searched() == ["image"]
        assert sibling.own() == []
        for each in (source, fork, sibling):
            each.check()

    with_source(work)


def test_a_fork_links_an_image_that_a_crash_kept_from_it() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(4)
        fork = await source.fork()
        await source.node.compactor._make_image(
            source.segment, source.segment.planner.next_step(source.segment.chain)
        )
        fork.node = node_on(disk.crash())
        await fork.node.open()
        await compact(fork.node)
        assert (fork.searched(), fork.own()) == (["image"], [])
        fork.check()

    with_source(work)


def test_a_fork_of_the_past_makes_its_own_image_only_once_reads_have_paid_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(constants, "LOOKUPS_PER_REQUEST", 8)

    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(30)
        await compact(source.node)
        fork = await source.fork(back=20)
        await compact(source.node)
        assert (fork.searched(), fork.own()) == (20 * ["delta"], [])
        fork.check()
        fork.check()
        await compact(source.node)
        assert fork.searched() == ["image"]
        fork.check()

    with_source(work)


@pytest.mark.parametrize("differs", ["files", "timeline", "end"])
def test_an_image_of_another_history_does_not_fit(differs: str) -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(4)
        owner, taker = await source.fork(), await source.fork(back=differs == "end")
        if differs == "files":
            await compact(source.node)
            await owner.write(4)
            await taker.write(4)
        elif differs == "timeline":
            await taker.segment.install(taker.log.timeline.annul(Epoch(9), Lsn(2), Lsn(3)), Lsn(0))
        await source.node.compactor._make_image(
            owner.segment, owner.segment.planner.next_step(owner.segment.chain)
        )
        assert not image_fits(owner.segment, taker.segment, owner.segment.layers.layers[0])

    with_source(work)


def test_a_volume_with_a_writer_is_compacted_first() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        node = source.node
        await source.write(1)
        live = await source.fork()
        await source.write(4)
        await live.write(40)
        node.leases.grant(live.volume, live.log.timeline.epoch, lease_s=1000)
        node.leases.writers[live.volume] = object()
        while "delta" in live.searched():
            assert source.searched().count("delta") >= 4
            await node.compactor.compact_all()
        await compact(node)
        assert "delta" not in source.searched()

    with_source(work)


def test_a_large_merge_stops_for_a_volume_with_a_writer(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        node = source.node
        live = await source.fork()
        for _ in range(4):
            await source.write(4)
            await node.compactor.compact(source.segment)
        await source.expire_history()
        await node.compactor.compact(source.segment)
        await live.write(4)
        monkeypatch.setattr(constants, "STEP_PAGES", 10)
        monkeypatch.setattr(constants, "SYNC_BYTES", 0)
        node.leases.grant(live.volume, live.log.timeline.epoch, lease_s=1000)
        node.leases.writers[live.volume] = object()
        await node.compactor.compact(source.segment)
        assert source.searched() == 4 * ["image"]
        await compact(node)
        assert source.searched() == live.searched() == ["image"]

    with_source(work)


def test_a_crash_loses_only_the_unfinished_step() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(72)
        await source.node.compactor.compact_all()
        source.node = node_on(disk.crash())
        await source.node.open()
        assert source.searched() == [*8 * ["delta"], "image"]
        source.check()

    with_source(work)


_STEPS = st.tuples(
    st.sampled_from(["write", "write", "fork", "compact", "compact", "expire", "annul"]),
    st.integers(0, 9),
    st.integers(0, 6),
)


@settings(max_examples=15, deadline=None)
@given(st.lists(_STEPS, min_size=10, max_size=25))
def test_every_fork_keeps_its_pages_whoever_compacts(steps: list[tuple[str, int, int]]) -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(3)
        branches = [source]
        for step, which, count in steps:
            branch = branches[which % len(branches)]
            if step == "write":
                await branch.write(count, pages=1 + which % 2)
            elif step == "fork":
                branches.append(await branch.fork(back=count // 2))
            elif step == "compact":
                await source.node.compactor.compact(branch.segment)
            elif step == "expire":
                await branch.expire_history()
            else:
                await _lose_a_record(branch)
        await compact(source.node)
        for branch in branches:
            branch.check()
            images = [info for info in branch.segment.layers.layers if info.kind == "image"]
            assert len({(info.lsn_from, info.lsn_to) for info in images}) == len(images)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(constants, "STEP_DELTAS", 2)
        patch.setattr(constants, "MANY_IMAGES", 5)
        with_source(work)


async def _lose_a_record(branch: Branch) -> None:
    """A new writer annuls the end of the last delta."""
    segment, log = branch.segment, branch.log
    kept, lost = log.write(1), log.write(2)
    segment.offer(*framed([kept, lost], log.timeline.epoch))
    segment.on_synced(lost.lsn)
    await segment.flush()
    log.truncate(kept.lsn)
    await segment.install(log.timeline, kept.lsn)
