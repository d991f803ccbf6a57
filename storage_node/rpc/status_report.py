"""Builds a storage node's reply to NodeStatus, which the control plane requests every second or two."""

from typing import Final

from cluster.versions import VERSION
from proto import storage_pb2 as pb
from storage_node.log.hot_log import SegmentKey
from storage_node.node import StorageNode
from storage_node.store.segment_store import SegmentStore
from volume.errors import ArchiveDamaged
from volume.segment_state import SegmentState

_STATES: Final = {state: pb.SegmentStatus.State.Value(state.name) for state in SegmentState}


class StatusReport:
    """Reports the node and its segments. It caches the sums over layers, the most expensive part, until a layer changes."""

    def __init__(self, node: StorageNode) -> None:
        self._node = node
        self._summed: object = None
        """The segments, layers and timelines for which `_sums` is valid."""
        self._sums: dict[SegmentKey, pb.SegmentStatus] = {}

    def build(self) -> pb.NodeStatusReply:
        node, host = self._node, self._node.host
        reply = pb.NodeStatusReply(
            node=node.id, az=node.az, free_bytes=host.free_bytes, sync_us=round(1e6 * host.log.recent_sync_s)
        )
        reply.clock_s, reply.lacks_fast_path = host.clock.now(), node.fast_path is None
        reply.version = VERSION
        if host.log.failed is not None:
            reply.failed = f"hot log: {host.log.failed}"
        self._update_sums()
        for key, segment in host.segments.items():
            reply.segment.append(self._sums[key])
            self._add_state(reply.segment[-1], segment)
        return reply

    def _update_sums(self) -> None:
        host = self._node.host
        present = [
            (each, each.layers.layers, each.chain.timeline.epoch, len(each.layers.remote))
            for each in host.segments.values()
        ]
        if present != self._summed:
            shared = host.shared_bytes()
            self._sums = {key: _sums_of(segment, shared[key]) for key, segment in host.segments.items()}
            self._summed = present

    def _add_state(self, status: pb.SegmentStatus, segment: SegmentStore) -> None:
        node, chain = self._node, segment.chain
        status.scl, status.known_vdl = chain.durable_scl, chain.known_vdl
        status.promised_epoch, status.membership_epoch = chain.promised, segment.group_slot.membership.epoch
        status.state, status.failure = _STATES[segment.state], segment.failed or ""
        status.hot_bytes = segment.memory.size_bytes
        status.retained_from = segment.layers.retained_from
        status.window_from = segment.retention.window_from
        status.hears_writer = node.leases.hears_writer(segment.volume)
        status.writer_is_overdue = node.leases.is_overdue(segment.volume)
        status.remote_bytes = node.fetcher.bytes_left(segment)
        if status.remote_bytes and (problem := node.fetcher.problems.get(segment)):
            status.remote_problem, status.remote_damaged = str(problem), isinstance(problem, ArchiveDamaged)
        if (progress := node.gossip.copier.progress.get(segment)) is not None:
            status.fill.source = progress.source
            status.fill.bytes_done, status.fill.bytes_total = progress.bytes_done, progress.bytes_total
            status.fill.bytes_per_s = progress.bytes_per_s


def _sums_of(segment: SegmentStore, shared_bytes: int) -> pb.SegmentStatus:
    """Compute the part of a segment's status that changes only with the node's layers and timelines."""
    kinds = [info.kind for info in segment.layers.layers]
    return pb.SegmentStatus(
        volume=segment.volume,
        group=segment.id.group,
        slot=segment.id.slot,
        timeline_epoch=segment.chain.timeline.epoch,
        delta_layers=kinds.count("delta"),
        image_layers=kinds.count("image"),
        layer_bytes=segment.layers.size_bytes,
        history_bytes=segment.layers.history_bytes(segment.chain.timeline),
        shared_bytes=shared_bytes,
    )
