"""Plans the compaction of one segment. layers/compaction.py has the rules, and compactor.py runs the steps."""

from dataclasses import replace
from functools import partial

from storage_node.layers.compaction import NO_EXEMPTIONS, Exemptions, Plan, plan
from storage_node.layers.layer_map import LayerMap
from storage_node.segment.chain import Chain
from storage_node.store.retention import Retention


class CompactionPlanner:
    """A segment's cached plan, and the read amplification that makes the plan urgent."""

    def __init__(self, layers: LayerMap, retention: Retention) -> None:
        self.layer_lookups = 0
        """The number of layers searched since the last image was written, summed over the pages read."""
        self.extra_reads = 0
        """The reads of a saturated disk that an image would have saved, less those that have paid for a step."""
        self._deferred_since_s: float | None = None
        """When a saturated disk first deferred the next step."""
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

    def defer(self, now_s: float) -> float:
        """Note that the next step waits for a saturated disk, and return for how long it has."""
        if self._deferred_since_s is None:
            self._deferred_since_s = now_s
        return now_s - self._deferred_since_s

    def on_step(self, requests: int, *, has_backlog: bool) -> None:
        """Subtract a step's requests from the extra reads. What remains pays for at most one more step."""
        self.extra_reads = min(requests, max(0, self.extra_reads - requests))
        if not has_backlog:
            self._deferred_since_s = None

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
            counted_end = partial(layers.deltas.counted_end, timeline=chain.timeline)
            wanted = plan(
                layers.layers, counted_end, vdl, replace(kept, since=since), exempt, layers.page_span
            )
            self._planned = facts, wanted
        return self._planned[1]
