"""Checks that no segment changes without waking (storage_node/store/activity.py). Background tasks would overlook it."""

from storage_node.node import StorageNode
from storage_node.store.segment_store import SegmentStore


def _state_of(segment: SegmentStore) -> dict[str, object]:
    chain = segment.chain
    return {
        "SCL": (chain.scl, chain.durable_scl),
        "VDL": segment.has_log_above(chain.known_vdl) and chain.known_vdl,
        "epochs": (chain.timeline.epoch, segment.group_slot.membership.epoch),
        "state": segment.state,
        "log in memory": segment.memory.size_bytes,
        "layers": segment.layers.layers,
    }


class IdleChecker:
    """The segments of one node's process, as they were when each last woke."""

    def __init__(self, node: StorageNode) -> None:
        self._node = node
        self._woken = node.host.activity.work_list()
        self._states: dict[tuple[int, int], dict[str, object]] = {}

    def check(self) -> None:
        woken = set(self._woken.take())
        for key, segment in self._node.host.segments.items():
            state = _state_of(segment)
            if segment not in woken:
                changed = [name for name, value in self._states[key].items() if state[name] != value]
                assert not changed, f"{segment.id} on {self._node.id} has not woken for its {changed[0]}"
            self._states[key] = state
