"""Digests of the segments that a node has in common with each peer, which let gossip skip those that are equal.

Segments are spread over buckets. A bucket's value is the XOR of its segments' hashes, so a change costs one update for
each peer. A hash covers everything that gossip can bring to a segment.
"""

import struct
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from hashlib import blake2b
from typing import Final

from storage_node.store.activity import Activity
from storage_node.store.segment_store import SegmentStore
from volume.quorum_set import Member

_BUCKETS: Final = 256
_HASHED: Final = struct.Struct("<6Q")


def _bucket_of(segment: SegmentStore) -> int:
    return (segment.id.group + 97 * segment.volume) % _BUCKETS


def _hash_of(segment: SegmentStore) -> int:
    chain, membership = segment.chain, segment.group_slot.membership
    vdl = min(chain.known_vdl, chain.scl)  # an idle segment stops learning the VDL (store/heartbeats.py)
    state = _HASHED.pack(*segment.key, chain.scl, vdl, chain.timeline.epoch, membership.epoch)
    return int.from_bytes(blake2b(state, digest_size=8).digest())


class Digests:
    """The peers of a node, and the segments that it has in common with each."""

    def __init__(self, activity: Activity) -> None:
        self._changed = activity.work_list()
        self._hashes: dict[SegmentStore, int] = {}
        self._peers: dict[SegmentStore, tuple[Member, ...]] = {}
        self._buckets = defaultdict[int, dict[SegmentStore, None]](dict)
        self._common = defaultdict[str, dict[SegmentStore, None]](dict)
        self._values = defaultdict[str, list[int]](lambda: [0] * _BUCKETS)
        self._addresses = Counter[tuple[str, str]]()
        activity.when_removed(self._remove)

    def peers(self) -> list[tuple[str, str]]:
        """Return the names and addresses of the nodes that are in a group with this one."""
        self._update()
        return sorted(self._addresses)

    def common_with(self, node: str) -> Collection[SegmentStore]:
        self._update()
        return self._common.get(node, ())

    def digest(self, node: str, without: Iterable[SegmentStore]) -> list[int]:
        """Return the values of the buckets. Both nodes omit the segments that a request names, which may be changing."""
        common = self.common_with(node)
        values = list(self._values[node]) if common else [0] * _BUCKETS
        for segment in filter(common.__contains__, without):
            values[_bucket_of(segment)] ^= self._hashes[segment]
        return values

    def differing(
        self, node: str, theirs: Sequence[int], without: Collection[SegmentStore]
    ) -> list[SegmentStore]:
        """Return the segments that may differ from the peer's. With a malformed digest, all may."""
        ours, common = self.digest(node, without), self.common_with(node)
        buckets = (at for at in range(_BUCKETS) if len(theirs) != _BUCKETS or theirs[at] != ours[at])
        return [
            it for at in buckets for it in self._buckets.get(at, ()) if it in common and it not in without
        ]

    def _update(self) -> None:
        by_membership = defaultdict[int, list[SegmentStore]](list)
        for segment in self._changed.take():
            if segment.group_slot.removed:
                self._remove(segment)
            else:
                by_membership[id(segment.group_slot.membership)].append(segment)
        for alike in by_membership.values():
            peers = alike[0].group_slot.peers
            if new := [each for each in alike if self._peers.get(each) != peers]:
                self._add(new, peers)
            self._rehash(alike, peers)

    def _rehash(self, segments: list[SegmentStore], peers: tuple[Member, ...]) -> None:
        changes = defaultdict[int, int](int)
        for segment in segments:
            old, self._hashes[segment] = self._hashes.get(segment, 0), (new := _hash_of(segment))
            changes[_bucket_of(segment)] ^= old ^ new
        for peer in peers:
            values = self._values[peer.node]
            for bucket, change in changes.items():
                values[bucket] ^= change

    def _add(self, segments: list[SegmentStore], peers: tuple[Member, ...]) -> None:
        for segment in segments:
            self._remove(segment)
            self._peers[segment] = peers
            self._buckets[_bucket_of(segment)][segment] = None
        added = dict.fromkeys(segments)
        for peer in peers:
            self._common[peer.node] |= added
            self._addresses[peer.node, peer.address] += len(added)

    def _remove(self, segment: SegmentStore) -> None:
        if segment not in self._peers:
            return
        old, bucket = self._hashes.pop(segment), _bucket_of(segment)
        del self._buckets[bucket][segment]
        for peer in self._peers.pop(segment):
            self._values[peer.node][bucket] ^= old
            del self._common[peer.node][segment]
            if not self._common[peer.node]:
                del self._common[peer.node]
                self._values.pop(peer.node, None)
            self._addresses[peer.node, peer.address] -= 1
            if not self._addresses[peer.node, peer.address]:
                del self._addresses[peer.node, peer.address]
