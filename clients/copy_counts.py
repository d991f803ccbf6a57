"""Counts the copies of each protection group in a status."""

from collections import defaultdict
from collections.abc import Callable, Iterable

from proto.status_pb2 import Segment
from volume.quorum import WRITE_QUORUM
from volume.quorum_set import CopyCount, Member, count_copies
from volume.segment_state import SERVING_STATES


def copy_counts(
    segments: Iterable[Segment], counts: Callable[[Segment], bool] = lambda it: it.state in SERVING_STATES
) -> dict[int, CopyCount]:
    """Return by group how many copies count, by default those that serve, and how many a commit needs."""
    groups = defaultdict[int, dict[Member, bool]](dict)
    for it in segments:
        member = Member(it.slot, it.node, "", it.az, it.HasField("reason"), tuple(it.more_slots))
        groups[it.group][member] = counts(it)
    return {id: count_copies(WRITE_QUORUM, each, each.__getitem__) for id, each in groups.items()}
