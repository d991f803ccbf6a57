"""Deferred segments of forks on one node: through crashes, changes of their source, and damage."""

import asyncio
import copy
import errno
from contextlib import suppress

import pytest

from storage_node.node import StorageNode
from storage_node.segment.condition import SegmentHealth
from storage_node.store import epoch_file
from storage_node.store.deferred_list import DeferredEntry, VolumeStart
from storage_node.store.epoch_file import VolumeEpochs
from storage_node.store.segment_reads import NotMaterialized
from tests.simulation.sim_disk import SimDisk
from tests.unit.storage_node.branches import Branch, compact, node_on, with_source
from tests.unit.storage_node.log_model import GROUP, VOLUME
from tests.unit.storage_node.single_node import MEMBERSHIP, append_pages
from volume.errors import SegmentFailed, UnknownFormat

_GAP = 1000


async def _defer(source: Branch, back: int = 0) -> Branch:
    """Fork the source as if the volume's last commit ended in another group."""
    source.log.lsn += 1
    log, volume = copy.deepcopy(source.log), max(source.node.host.volumes) + 1
    end, epoch = log.chain[-1 - back].lsn, log.timeline.epoch
    log.lsn += _GAP
    log.timeline = log.timeline.annul(epoch + 1, end, log.lsn)
    entry = DeferredEntry(GROUP, 0, end, source.volume, end + 1, epoch)
    start = VolumeStart(volume, end + 1, log.timeline, [MEMBERSHIP])
    assert await source.node.create_deferred(start, [entry]) == [GROUP]
    return Branch(source.node, volume, log)


async def _fork_of_layers_and_log(source: Branch) -> Branch:
    await source.write(3)
    await append_pages(source.node, source.log, [1, 2, 3])
    fork = await _defer(source)
    await append_pages(source.node, source.log, [1, 4])
    return fork


async def _started(disk: SimDisk) -> StorageNode:
    await (node := node_on(disk)).open()
    return node


async def _check(fork: Branch, node: StorageNode) -> None:
    await node.host.segment(fork.volume, GROUP).materialize()
    fork.check(node)


def test_a_fork_has_no_directory_until_it_is_read() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork = await _fork_of_layers_and_log(source)
        with pytest.raises(NotMaterialized):
            fork.check()
        await _check(fork, await _started(disk.durable_copy()))
        await source.segment.flush()
        assert not disk.exists(fork.segment.folder)
        await _check(fork, source.node)
        assert not fork.own() and not disk.durable_copy().list("deferred")

    with_source(work)


@pytest.mark.parametrize("end", [SimDisk.crash, SimDisk.kill])
@pytest.mark.parametrize("syncs", range(9))
def test_a_fork_survives_a_crash_while_its_source_is_dropped(end, syncs: int) -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork = await _fork_of_layers_and_log(source)
        until, dropping = disk.syncs + syncs, asyncio.create_task(source.node.drop_volume(VOLUME))
        while disk.syncs < until and not dropping.done():
            await asyncio.sleep(0.0001)
        left = end(disk)
        with suppress(SegmentFailed):
            await dropping
        await (await _started(left)).drop_volume(VOLUME)
        fork.check(await _started(left.durable_copy()))
        assert not left.list("deferred")

    with_source(work)


def test_a_fork_of_the_past_outlives_the_history_of_its_source_and_shares_its_images() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await source.write(12)
        fork = await _defer(source, back=4)
        await source.write(12)
        await source.expire_history()
        await compact(source.node)
        assert not source.segment.layers.retains(fork.log.end)
        await _check(fork, await _started(disk.durable_copy()))
        assert "image" in fork.searched()

    with_source(work)


def test_a_fork_of_a_deferred_fork_does_not_depend_on_it() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork = await _fork_of_layers_and_log(source)
        second = await _defer(fork)
        await source.node.drop_volume(fork.volume)
        again = await _started(disk.durable_copy())
        assert list(again.host.volumes) == [VOLUME, second.volume] and len(disk.list("segments")) == 1
        await _check(second, again)

    with_source(work)


def test_log_beyond_the_annulled_range_never_reaches_a_fork() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork = await _fork_of_layers_and_log(source)
        source.log.lsn += _GAP
        await source.write(1)
        await _check(fork, source.node)
        assert fork.segment.layers.complete_lsn == fork.log.end

    with_source(work)


def test_a_source_stays_while_its_fork_cannot_be_materialized() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork, other = await _fork_of_layers_and_log(source), await _defer(source)
        disk.faults.full = True
        with pytest.raises(SegmentFailed, match=f"a fork still needs its files.*{errno.ENOSPC}"):
            await source.node.drop_volume(VOLUME)
        await source.node.drop_volume(other.volume)
        disk.faults.full = False
        await source.node.drop_volume(VOLUME)
        fork.check()

    with_source(work)


@pytest.mark.parametrize("lost", ["manifest", ".layer", ".log"])
def test_a_fork_whose_source_is_damaged_counts_as_corrupt(lost: str) -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork, left = await _fork_of_layers_and_log(source), disk.durable_copy()
        left.remove(next(path for path in left.paths() if path.endswith(lost)))
        segment = (await _started(left)).host.segment(fork.volume, GROUP)
        assert segment.condition.health is SegmentHealth.CORRUPT
        with pytest.raises(SegmentFailed):
            await segment.save()
        assert not left.exists(segment.folder)

    with_source(work)


def test_a_deferred_segment_keeps_its_promise_when_another_volume_is_forgotten() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork, other, host = await _fork_of_layers_and_log(source), await _defer(source), source.node.host
        for each in (fork, other):
            await host.store_epochs(each.volume, VolumeEpochs(9))
        await source.node.drop_volume(other.volume)
        await host.store_epochs(VOLUME, VolumeEpochs(5))
        assert (await _started(disk.durable_copy())).host.segment(fork.volume, GROUP).chain.promised == 9

    with_source(work)


def test_a_list_survives_one_damaged_copy_and_is_scrubbed() -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        fork = await _fork_of_layers_and_log(source)
        intact = disk.read_all(path := f"deferred/{fork.volume}-1")
        disk.flip_bit(path, 5)
        await _check(fork, await _started(disk.durable_copy()))
        disk.flip_bit(path, len(intact) - 5)
        assert list((await _started(disk.durable_copy())).host.volumes) == [VOLUME]
        await source.node.scrub._scrub()
        assert disk.read_all(path) == intact

    with_source(work)


def test_older_releases_refuse_the_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(disk: SimDisk, source: Branch) -> None:
        await _fork_of_layers_and_log(source)
        await (await _started(disk := disk.durable_copy())).host.store_epochs(VOLUME, VolumeEpochs(5))
        assert b"a newer release" in disk.read_all("node")
        monkeypatch.setattr(epoch_file, "EPOCHS_FORMAT", 1)
        with pytest.raises(UnknownFormat):
            await _started(disk)

    with_source(work)
