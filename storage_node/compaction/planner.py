"""Plans the compaction of one segment. planning.py and state_size.py have the rules, and compactor.py runs the steps."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from storage_node.compaction import constants
from storage_node.compaction.planning import NO_EXEMPTIONS, Exemptions, Plan, plan
from storage_node.compaction.state_size import StateSize, live_pages
from storage_node.layers.coverage import NEWEST, LayerInfo, RetainedHistory, size_of
from storage_node.layers.layer_map import LayerMap
from storage_node.segment.chain import Chain
from storage_node.store.disk_share import REQUEST_BYTES
from storage_node.store.retention import Retention
from volume.errors import VolumeError
from volume.ids import Lsn
from volume.limits import PAGE_SIZE_BYTES
from volume.timeline import Timeline


def _requests_for(step: Plan, seen: Sequence[LayerInfo]) -> int:
    """Estimate a step's requests: it reads its inputs and the older versions of their pages, and writes the image."""
    pages = sum(info.page_count for info in step.inputs)
    older = size_of(info for info in seen if info.lsn_to <= step.lsn_from and step.kind == "images")
    read = size_of(step.inputs) + min(older, pages * REQUEST_BYTES)
    return len(step.inputs) + (read + min(read, pages * PAGE_SIZE_BYTES)) // REQUEST_BYTES


class CompactionPlanner:
    """A segment's cached plan, its cost, and what reads have lost without it."""

    def __init__(self, layers: LayerMap, retention: Retention) -> None:
        self.layer_lookups = 0
        """The number of layers searched since the last image was written, summed over the pages read."""
        self.extra_reads = 0
        """The disk reads that an image would have saved since then."""
        self.step_requests = 0
        """The estimated cost of the planned image, or 0 without one."""
        self.state_size = StateSize()
        """As it was last measured."""
        self._measured: Sequence[LayerInfo] = ()
        self._estimated_at_bytes = 0
        self._layers = layers
        self._retention = retention
        self._planned: tuple[object, Plan | None] = None, None
        """The state for which compaction was last planned, and the plan."""

    @property
    def has_step(self) -> bool:
        """True if the last plan has a step that does not wait for reads."""
        return (step := self._planned[1]) is not None and not step.only_if_read

    def count_lookups(self, count: int) -> None:
        self.layer_lookups += count

    def on_image(self) -> None:
        self.layer_lookups = self.extra_reads = self.step_requests = 0

    def filled(self, timeline: Timeline) -> float:
        """Return the share of their room that the segment's own deltas fill, or 0 if that is unknown."""
        backlog = self._layers.backlog
        if backlog.own_bytes and not self._layers.remote:
            with suppress(VolumeError, OSError):  # the next plan reports it
                self._measure(self._layers.seen_at(NEWEST, timeline))
                return self.state_size.filled(backlog.own_bytes, min(backlog.own_bytes, backlog.bulk_bytes))
        return 0.0

    def next_step(self, chain: Chain, exempt: Exemptions = NO_EXEMPTIONS) -> Plan | None:
        """Return the next compaction step, or None if there is nothing to do."""
        layers, kept = self._layers, self._retention.kept
        if layers.remote:
            return None
        since = max(kept.since, layers.inherited_end)  # a fork has no history before its fork point
        # LSNs above the layers do not affect the plan. Capping them keeps the cached plan valid until the layers
        # change.
        vdl, since = (min(lsn, layers.complete_lsn) for lsn in (chain.known_vdl, since))
        facts = layers.layers, chain.timeline.epoch, vdl, since, kept.points, exempt
        if facts != self._planned[0]:
            kept = replace(kept, since=since, collected=layers.retained_from)
            self._planned = facts, self._plan(chain.timeline, vdl, kept, exempt)
        return self._planned[1]

    def _plan(self, timeline: Timeline, vdl: Lsn, kept: RetainedHistory, exempt: Exemptions) -> Plan | None:
        layers = self._layers
        seen, counted_end = layers.seen_at(NEWEST, timeline), layers.deltas.counted_ends(timeline)
        size = self._measure(seen)
        step = plan(layers.layers, counted_end, vdl, kept, size.limit(exempt, seen), layers.page_span)
        step = size.full_image(step, seen, exempt, counted_end, layers.index_starts) or step
        if step is None or step.kind != "drop":  # a drop may interrupt an image
            self.step_requests = _requests_for(step, seen) if step else 0
        return step

    def _measure(self, seen: Sequence[LayerInfo]) -> StateSize:
        """Estimate the live pages only if the state is not small, and has changed enough. Raises CorruptPage."""
        if seen is not self._measured:
            live, size, before = self.state_size.live, size_of(seen), self._estimated_at_bytes
            if (
                abs(size - before) > constants.STALE_SHARE * before
                and max(size, before) > constants.SMALL_STATE_BYTES
            ):
                live, self._estimated_at_bytes = live_pages(seen, self._layers.index_starts), size
            image_bytes = size_of(info for info in seen if info.kind == "image")
            self.state_size, self._measured = StateSize(live, image_bytes), seen
        return self.state_size
