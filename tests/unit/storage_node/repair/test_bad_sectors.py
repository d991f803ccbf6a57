"""Unreadable sectors: a peer's layers replace an affected layer, and an affected manifest loses only its own
segment.
"""

import errno

import pytest

from storage_node.layers import delta_writing
from storage_node.node import StorageNode
from storage_node.segment.condition import SegmentHealth
from tests.simulation.sim_disk import SimDisk, SimFile
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog
from tests.unit.storage_node.reading import read
from tests.unit.storage_node.single_node import append_pages, new_node, with_node
from tests.unit.volume.quorum_model import quorum_set
from volume.errors import CorruptPage
from volume.ids import LSN_ZERO, GroupId, SegmentId


@pytest.mark.parametrize("who", ["a read", "compaction", "a flush, and a read after it"])
def test_a_bad_sector_can_be_repaired_after_any_operation_that_meets_it(
    who: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delta_writing, "_LONG_CHAIN", 2)
    read_file, bad = SimFile.read, ""

    def unless_it_is_bad(file: SimFile, offset: int, size: int) -> bytes:
        if bad and bad in file._path and offset == 32:
            raise OSError(errno.EIO, "input/output error", bad)
        return read_file(file, offset, size)

    monkeypatch.setattr(SimFile, "read", unless_it_is_bad)

    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        nonlocal bad
        for lsn in range(1, 5):
            segment = await append_pages(node, log, [1], vdl=lsn)
            await node.flusher.flush(segment)
        bad = segment.layers.layers[0].name
        if who == "compaction":
            await node.host.guard(segment, node.compactor.compact(segment))
        elif who != "a read":
            await append_pages(node, log, [1, 1, 1])
            await node.flusher.flush(segment)
        if segment.failed is None:
            with pytest.raises(CorruptPage), segment.condition.detecting_corruption():
                read(segment, 1, log.end, LSN_ZERO)
        assert segment.failed is not None
        assert segment.condition.health is SegmentHealth.CORRUPT, segment.failed

    with_node(work)


def test_a_node_opens_without_a_segment_whose_manifest_cannot_be_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read = SimFile.read

    def unless_it_is_bad(file: SimFile, offset: int, size: int) -> bytes:
        if file._path == f"segments/{VOLUME}-{GROUP}/manifest":
            raise OSError(errno.EIO, "input/output error", file._path)
        return read(file, offset, size)

    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await append_pages(node, log, [1, 2])
        again = new_node(disk.durable_copy())
        monkeypatch.setattr(SimFile, "read", unless_it_is_bad)
        await again.open()
        assert list(again.host.segments) == [(VOLUME, GroupId(1))]
        await again.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("+n b c d e f", epoch=2))
        assert (again.host.segment(VOLUME, GROUP).chain.scl, again.host.segment(VOLUME, GROUP).state) == (
            0,
            "filling",
        )

    with_node(work, groups=2)
