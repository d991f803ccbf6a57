"""A search by time finds what a scan of the log finds, also while its layers change."""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage_node.layers import delta_records
from storage_node.layers.coverage import NEWEST
from storage_node.store import layer_changes
from storage_node.store.history import CommitBound, CommitReader, last_commit, next_stamp_in
from tests.unit.storage_node.log_model import VOLUME, framed
from tests.unit.storage_node.single_node import with_node
from volume.errors import SegmentFailed
from volume.page import checksum


async def _play(node, log, text):
    """c is a commit, r another record, f a flush, and a annuls the last two records. A stamp equals its LSN."""
    segment = node.host.segment(VOLUME, 0)
    for sign in text:
        if sign in "cr":
            frames = [framed([log.write(1, cpl=sign == "c")], log.timeline.epoch)]
            await node.host.sync_segments(await node.append(VOLUME, log.timeline.epoch, frames, 0, 0))
        elif sign == "f":
            await segment.flush()
        elif len(log.chain) > 2:
            log.truncate(log.chain[-3].lsn)
            await segment.install(log.timeline, 0)
    return segment


@settings(max_examples=40, deadline=None)
@given(st.text("ccrfa", min_size=8, max_size=24), st.integers(0, 30))
def test_a_search_finds_the_commits_on_both_sides_of_any_time(text, lsn):
    async def work(disk, log, node):
        segment = await _play(node, log, text)
        for limit in (lsn, NEWEST):
            commits = [each.lsn for each in log.chain if each.is_cpl and each.lsn <= limit]
            for time_us in range(log.lsn + 1):
                asked = (
                    segment,
                    CommitBound(limit, time_us),
                    log.timeline,
                    CommitReader(segment, log.timeline),
                )
                assert (await last_commit(*asked)).lsn == max(
                    (it for it in commits if it <= time_us), default=0
                )
                assert await next_stamp_in(*asked) == min((it for it in commits if it > time_us), default=0)

    with_node(work)


@pytest.mark.parametrize("change", ["replaced", "dropped"])
def test_a_layer_changes_while_a_search_reads_it(change, monkeypatch):
    monkeypatch.setattr(delta_records, "_RECORDS_PER_STEP", 1)

    async def work(disk, log, node):
        segment = await _play(node, log, 60 * "c" + "f")
        disk.faults.sync_s = (0.0, 0.0)
        search = asyncio.create_task(last_commit(segment, CommitBound(NEWEST, 7), log.timeline))
        await asyncio.sleep(0)
        if change == "dropped":
            await node.drop_volume(VOLUME)
            with pytest.raises(SegmentFailed):
                await search
        else:
            (old,) = segment.layers.layers
            path = segment.layers.folder.path(old.name)
            await layer_changes.replace_file(segment, old, path, checksum(disk.read_all(path)), lambda: True)
            assert not search.done()
            assert (await search).lsn == 7 and segment.failed is None

    with_node(work)
