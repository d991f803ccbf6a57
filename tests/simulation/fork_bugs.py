"""The injected bugs that the fork simulation must detect (see bugs.py).

python -m tests.simulation.fork_bugs [--only NAME] [--seeds 40]
"""

import dataclasses
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from tests.simulation import faults
from tests.simulation.forks import simulate
from tests.simulation.mutation_runner import run_all_bugs


def fork_opened_with_empty_segments() -> None:
    from storage_node.node import StorageNode

    create = StorageNode.create_segment

    async def empty(self: Any, volume: Any, id: Any, membership: Any, origin: Any = None) -> None:
        await create(self, volume, id, membership, None)

    StorageNode.create_segment = empty  # type: ignore[method-assign]


def the_sources_later_records_count_in_the_fork() -> None:
    import control_plane.volumes.forks as forks

    origin_of = forks.origin_of

    def counting(source: Any, point: Any, end: Any) -> Any:
        origin = origin_of(source, point, end)
        timeline = dataclasses.replace(end.timeline, epoch=origin.timeline.epoch)
        return dataclasses.replace(origin, timeline=timeline)

    forks.origin_of = counting


def fork_without_unflushed_log() -> None:
    """The layers are linked without a flush, but the chain continues from the end of the log."""
    import storage_node.node as node
    from storage_node.store import layer_changes
    from storage_node.store.forking import _check_source

    async def without_a_flush(source: Any, origin: Any, flusher: Any) -> None:
        _check_source(source, origin)
        await source.materialize()

    node.prepare_source = without_a_flush
    layer_changes._unflushed_log = lambda source, end: layer_changes.MemoryTable()


def source_drops_what_a_deferred_fork_needs() -> None:
    from storage_node.store import layer_changes

    async def nothing(segment: Any) -> None:
        return

    layer_changes.materialize_dependents = nothing


def deferred_fork_forgotten_at_a_restart() -> None:
    from storage_node.store.deferred_segments import DeferredSegments

    DeferredSegments._load_list = lambda self, name: False  # type: ignore[method-assign]


def fork_of_log_that_is_not_durable() -> None:
    import control_plane.state.volumes.fork_points as forks

    forks.complete = lambda answers, end, epoch: [*answers] * 4


def reads_of_segments_that_are_behind() -> None:
    """A read snapshot relies on the segment's refusal. A writer knows the SCLs, and rarely needs it."""
    from storage_node.store import segment_reads

    read = segment_reads.read_pages

    def careless(segment: Any, pages: Any, lsn: Any, required: Any, **how: Any) -> Any:
        return read(segment, pages, lsn, 0, **how)  # type: ignore[arg-type]

    segment_reads.read_pages = careless  # type: ignore[assignment]


def fork_without_the_last_commits() -> None:
    """The fork starts at the VDL that segments know, and so misses some acknowledged commits."""
    import control_plane.volumes.restore_points as points
    from volume.ids import Lsn

    end_of_log = points.end_of_log

    def older(tails: Any, groups: Any) -> Any:
        known = max((tail.known_vdl for tail in tails), default=Lsn(0))
        return dataclasses.replace(end_of_log(tails, groups), lsn=known, group_ends={})

    points.end_of_log = older


def pins_ignored_by_collection() -> None:
    from storage_node.store.retention import Retention

    Retention.pin = lambda self, holder, lsn, until_s: None  # type: ignore[method-assign]


def a_new_writer_drops_the_pins() -> None:
    """The pins' holders count as clients of the old writer, and cannot renew them."""
    from storage_node.store.segment_store import SegmentStore

    adopt_timeline = SegmentStore.adopt_timeline

    async def dropping(self: Any, timeline: Any, vdl: Any, *, is_stored: bool) -> None:
        await adopt_timeline(self, timeline, vdl, is_stored=is_stored)
        self.retention._holds.pins.clear()
        self.retention.pin = lambda holder, lsn, until_s: None
        self.layers.kept_points = frozenset()

    SegmentStore.adopt_timeline = dropping  # type: ignore[method-assign]


def pins_forgotten_at_a_start() -> None:
    from storage_node.store.retention import Retention

    Retention.begin = lambda self, retained_from, kept_points, knows_pins_s: None  # type: ignore[method-assign]


def collection_below_an_image_of_the_future() -> None:
    """Layers that a larger image replaces are deleted, even while a reader reads below that image."""
    import storage_node.layers.coverage as coverage

    coverage.base_of = lambda images, kept: list(images)


def copies_forget_how_far_back_they_reach() -> None:
    from storage_node.repair import copying

    reach_of = copying._coverage_of
    copying._coverage_of = lambda listed: dataclasses.replace(reach_of(listed), retained_from=0)


def deleting_a_volume_clears_what_forks_share() -> None:
    """The files are truncated, not just unlinked."""
    from storage_node.store import layer_changes

    clear = layer_changes.clear_folder

    async def wiping(disk: Any, folder: str) -> None:
        for name in disk.list(folder):
            if name.endswith(".layer"):
                disk.open(f"{folder}/{name}").truncate(0)
        await clear(disk, folder)

    layer_changes.clear_folder = wiping


def lsns_of_the_source_used_again() -> None:
    """The fork's writer starts right after the fork's LSN, where the layers have the source's records."""
    import volume_client.opening as opening

    recover = opening.recover

    def reusing(tails: Any, groups: Any, epoch: Any, closed: Any) -> Any:
        found = recover(tails, groups, epoch, closed)
        return dataclasses.replace(found, next_lsn=found.vdl + 1) if found.next_lsn > 1 << 40 else found

    opening.recover = reusing  # type: ignore[assignment]


def local_cache_of_another_volume() -> None:
    """The index of another volume is used as it is."""
    from volume_client.local.source import CacheSource

    validate = CacheSource.validate

    async def careless(self: Any, index: Any, cached: Any, tracked: Any) -> Any:
        return cached[0].volume != self.layout.volume or await validate(self, index, cached, tracked)

    CacheSource.validate = careless  # type: ignore[method-assign]


def local_cache_keeps_pages_from_after_the_fork() -> None:
    from volume_client.local.index import CacheIndex

    CacheIndex.rewind = lambda self, slots, lsn: None  # type: ignore[method-assign]


def local_cache_misses_changes_before_the_fork() -> None:
    """Only the fork is asked for its changes, although the index is older than the fork point."""
    from volume_client.local.source import CacheSource

    logs_after = CacheSource._logs_after

    def own_log(self: Any, common: Any) -> Any:
        return (each for each in logs_after(self, common) if each[0].volume == self.layout.volume)

    CacheSource._logs_after = own_log  # type: ignore[method-assign]


def old_content_arrives_over_new() -> None:
    """A read from storage overwrites a page that a commit has changed in the meantime."""
    from volume_client.page_cache import PageCache

    def arrived(self: Any, page: Any, version: Any) -> None:
        self._pages[page] = version

    PageCache.arrived = arrived  # type: ignore[method-assign]


FORK_BUGS: Final[tuple[Callable[[], None], ...]] = (
    fork_opened_with_empty_segments,
    the_sources_later_records_count_in_the_fork,
    fork_without_unflushed_log,
    source_drops_what_a_deferred_fork_needs,
    deferred_fork_forgotten_at_a_restart,
    fork_of_log_that_is_not_durable,
    reads_of_segments_that_are_behind,
    fork_without_the_last_commits,
    pins_ignored_by_collection,
    a_new_writer_drops_the_pins,
    pins_forgotten_at_a_start,
    collection_below_an_image_of_the_future,
    copies_forget_how_far_back_they_reach,
    deleting_a_volume_clears_what_forks_share,
    lsns_of_the_source_used_again,
    old_content_arrives_over_new,
    local_cache_of_another_volume,
    local_cache_keeps_pages_from_after_the_fork,
    local_cache_misses_changes_before_the_fork,
)

SIMULATIONS: Final = dict.fromkeys(FORK_BUGS, simulate) | {
    fork_of_log_that_is_not_durable: partial(simulate, faults=[faults.writer_dies_without_a_quorum]),
    copies_forget_how_far_back_they_reach: partial(simulate, faults=[faults.node_is_drained]),
}

if __name__ == "__main__":
    sys.exit(run_all_bugs(SIMULATIONS, "python -m tests.simulation.fork_bugs"))
