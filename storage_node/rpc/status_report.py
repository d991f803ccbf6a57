"""Builds a storage node's reply to NodeStatus, which the control plane requests every second or two."""

from typing import Final, NamedTuple

from cluster.versions import VERSION
from proto import storage_pb2 as pb
from storage_node.log.hot_log import SegmentKey
from storage_node.node import StorageNode
from storage_node.rpc.change_log import ChangeLog
from storage_node.store.segment_store import SegmentStore
from volume.errors import ArchiveDamaged
from volume.ids import GroupId
from volume.segment_state import SegmentState

_STATES: Final = {state: pb.SegmentStatus.State.Value(state.name) for state in SegmentState}


class _Sums(NamedTuple):
    """The part of a segment's status that changes only with the layers and timelines of its group."""

    delta_layers: int = 0
    image_layers: int = 0
    layer_bytes: int = 0
    history_bytes: int = 0
    shared_bytes: int = 0


_NO_LAYERS: Final = _Sums()


class StatusReport:
    """Reports the node, its volumes, and the segments that have changed since the caller's last request."""

    def __init__(self, node: StorageNode) -> None:
        self._node = node
        self._changed = node.host.activity.work_list()
        self._log = ChangeLog()
        self._summed: dict[SegmentKey, object] = {}
        """The layers and the timeline for which each segment's sums are valid."""
        self._sums: dict[SegmentKey, _Sums] = {}
        self._stale_groups: dict[GroupId, None] = {}
        node.host.activity.when_removed(self._on_removed)

    def build(self, cursor: bytes = b"") -> pb.NodeStatusReply:
        node, host = self._node, self._node.host
        reply = pb.NodeStatusReply(
            node=node.id, az=node.az, free_bytes=host.free_bytes, sync_us=round(1e6 * host.log.recent_sync_s)
        )
        reply.clock_s, reply.lacks_fast_path = host.clock.now(), node.fast_path is None
        reply.version = VERSION
        if host.log.failed is not None:
            reply.failed = f"hot log: {host.log.failed}"
        self._record_changes()
        self._add_segments(reply, cursor)
        return reply

    def _add_segments(self, reply: pb.NodeStatusReply, cursor: bytes) -> None:
        node, changes = self._node, self._log.since(cursor)
        reply.cursor, reply.is_partial = self._log.cursor, changes is not None
        volumes = {
            id: reply.volume.add(
                volume=id,
                hears_writer=node.leases.hears_writer(id),
                writer_is_overdue=node.leases.is_overdue(id),
                window_from=node.retention.window_of(id),
            )
            for id in node.host.volumes
        }
        changed, dropped = changes or (list(node.host.segments), [])
        for key in changed:
            self._describe(reply.segment.add(), node.host.segments[key], volumes[key[0]])
        for volume, group in dropped:
            reply.dropped.add(volume=volume, group=group)

    def _on_removed(self, segment: SegmentStore) -> None:
        self._log.record(segment.key, is_dropped=True)
        self._summed.pop(segment.key, None)
        if self._sums.pop(segment.key, None):
            self._stale_groups[segment.id.group] = None

    def _record_changes(self) -> None:
        for segment in self._changed.take():
            layers = segment.layers
            self._log.record(segment.key)
            if layers.remote or segment in self._node.gossip.copier.progress:
                self._changed.keep(segment)  # the progress of a transfer does not wake it
            infos = (segment.deferral or layers).layers
            state = (infos, segment.chain.timeline.epoch, len(layers.remote)) if infos else None
            if self._summed.get(segment.key) != state:
                self._summed[segment.key] = state
                self._stale_groups[segment.id.group] = None
        for group in self._stale_groups:
            self._update_sums(group)
        self._stale_groups.clear()

    def _update_sums(self, group: GroupId) -> None:
        host = self._node.host
        for key, shared_bytes in host.shared_bytes(group).items():
            if (sums := _sums_of(host.segments[key], shared_bytes)) != self._sums.get(key, _NO_LAYERS):
                self._sums[key] = sums
                self._log.record(key)

    def _describe(self, status: pb.SegmentStatus, segment: SegmentStore, volume: pb.VolumeStatus) -> None:
        node, chain = self._node, segment.chain
        status.volume, status.group, status.slot = segment.volume, segment.id.group, segment.id.slot
        if sums := self._sums.get(segment.key):
            status.delta_layers, status.image_layers = sums.delta_layers, sums.image_layers
            status.layer_bytes, status.history_bytes = sums.layer_bytes, sums.history_bytes
            status.shared_bytes = sums.shared_bytes
        status.timeline_epoch = chain.timeline.epoch
        status.scl, status.known_vdl = chain.durable_scl, chain.known_vdl
        status.promised_epoch, status.membership_epoch = chain.promised, segment.group_slot.membership.epoch
        status.state, status.failure = _STATES[segment.state], segment.failed or ""
        status.hot_bytes = segment.memory.size_bytes
        status.retained_from = segment.layers.retained_from
        status.window_from = segment.retention.window_from
        status.hears_writer, status.writer_is_overdue = volume.hears_writer, volume.writer_is_overdue
        if segment.layers.remote:
            status.remote_bytes = node.fetcher.bytes_left(segment)
        if status.remote_bytes and (problem := node.fetcher.problems.get(segment)):
            status.remote_problem, status.remote_damaged = str(problem), isinstance(problem, ArchiveDamaged)
        if (progress := node.gossip.copier.progress.get(segment)) is not None:
            status.fill.source = progress.source
            status.fill.bytes_done, status.fill.bytes_total = progress.bytes_done, progress.bytes_total
            status.fill.bytes_per_s = progress.bytes_per_s


def _sums_of(segment: SegmentStore, shared_bytes: int) -> _Sums:
    infos = (segment.deferral or segment.layers).layers
    kinds = [info.kind for info in infos]
    return _Sums(
        delta_layers=kinds.count("delta"),
        image_layers=kinds.count("image"),
        layer_bytes=sum(info.size_bytes for info in infos),
        history_bytes=segment.layers.history_bytes(segment.chain.timeline),
        shared_bytes=shared_bytes,
    )
