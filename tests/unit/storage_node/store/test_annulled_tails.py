"""Random scenarios in which an interrupted recovery annuls a segment's tail, and the next recovery makes it
valid again.
"""

import random
from collections.abc import Sequence

import pytest

from storage_node.store import layer_changes
from storage_node.store.loading import load_segment
from storage_node.store.segment_reads import report_tail
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.images import image_of
from tests.unit.storage_node.log_model import GroupLog, framed
from tests.unit.storage_node.reading import read
from tests.unit.storage_node.single_store import FOLDER, NODE, opened_store
from volume.ids import LSN_ZERO, Epoch, Lsn
from volume.redo_record import RedoRecord

_PAGES = 3


class _RandomScenario:
    """One random scenario: a segment, and the model of its log."""

    def __init__(self, rng: random.Random, disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        self._rng = rng
        self._disk = disk
        self._log = log
        self._store = store
        self._epoch = 1

    async def round(self) -> None:
        rng, log = self._rng, self._log
        new = [log.write(rng.randint(1, _PAGES)) for _ in range(rng.randint(2, 12))]
        await self._take(new[: rng.randint(0, len(new))])
        self._verify()
        old, end = log.timeline, log.lsn
        known = max(self._store.chain.known_vdl, new[0].group_prev_lsn)
        vdls = [known, *(record.lsn for record in new)]
        if rng.random() < 0.8:  # a recovery that reaches no other segment
            self._epoch += 1
            timeline = old.annul(Epoch(self._epoch), Lsn(rng.choice(vdls)), Lsn(end + 5))
            await self._store.install(timeline, LSN_ZERO)
            await self._background()
        self._epoch += 1
        vdl, log.lsn = Lsn(rng.choice(vdls)), Lsn(end + 10)
        log.timeline = old.annul(Epoch(self._epoch), vdl, log.lsn)
        await self._store.install(log.timeline, LSN_ZERO)
        await self._take(self._missing())
        if rng.random() < 0.5:
            store = self._store
            store.chain.known_vdl = Lsn(max(store.chain.known_vdl, min(vdl, store.chain.scl)))
            store.retention.read_floor = store.chain.known_vdl
            await self._compact()
        self._verify()
        if rng.random() < 0.3:
            self._store = await load_segment(self._disk, NODE, FOLDER)
            assert self._store.failed is None
            await self._take(self._missing())

    def _missing(self) -> list[RedoRecord]:
        return [record for record in self._log.chain if record.lsn > self._store.chain.scl]

    async def _take(self, records: Sequence[RedoRecord]) -> None:
        """Deliver the records in parts, with background work in between."""
        while records:
            count = self._rng.randint(1, 4)
            self._store.offer(*framed(records[:count], epoch=self._epoch))
            self._store.chain.on_synced(self._store.chain.scl)
            records = records[count:]
            await self._background()
            self._verify()

    async def _background(self) -> None:
        if self._rng.random() < 0.5:
            await self._store.flush()
        if self._rng.random() < 0.2:
            await self._compact()

    async def _compact(self) -> None:
        while (wanted := self._store.planner.next_step(self._store.chain)) is not None:
            if wanted.kind == "drop":
                await layer_changes.finish(self._store, wanted, None)
                continue
            with image_of(self._store.layers, wanted, self._store.chain.timeline) as image:
                await layer_changes.finish(self._store, wanted, image)

    def _verify(self) -> None:
        """Check that all valid log is present, reads correctly, and is reported to a recovery."""
        store, log = self._store, self._log
        scl = store.chain.scl
        counted = [record.lsn for record in log.chain if record.lsn <= scl]
        assert scl == (counted[-1] if counted else 0)
        for page in range(1, _PAGES + 1):
            for lsn in {scl, *self._rng.sample(counted, min(2, len(counted)))}:
                if lsn >= store.layers.retained_from:
                    assert read(store, page, lsn, scl) == log.page_at(page, lsn)
        told = [lsn for first, last in report_tail(store).runs for lsn in range(first, last + 1)]
        told = [lsn for lsn in told if lsn <= scl and log.timeline.counts(Lsn(lsn))]
        assert told == [lsn for lsn in counted if lsn > store.chain.known_vdl]


@pytest.mark.seeds(50)
def test_valid_log_is_read_and_reported_whatever_was_annulled_meanwhile(seed: int) -> None:
    async def main() -> None:
        disk, log = SimDisk(random.Random(1)), GroupLog()
        scenario = _RandomScenario(random.Random(seed), disk, log, await opened_store(disk, log))
        for _ in range(3):
            await scenario.round()

    run(main())
