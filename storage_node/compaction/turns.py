"""Lets storage nodes take turns at writing images while their disks are saturated.

They receive the same log. Each on its own would therefore have its longest backlog, and write its image, at the same time
as the others. Every gossip exchange tells both sides the same two claims, so they agree on which of them is ahead.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final, NamedTuple

from storage_node.compaction import constants
from storage_node.store.segment_host import SegmentHost
from volume.disk_state import DiskState


class Claim(NamedTuple):
    """A node's claim to the next turn. proto/storage.proto describes the fields."""

    device: str
    paid: float


class _Peer(NamedTuple):
    """The result of the last exchange with a peer."""

    is_ahead: bool
    shares_disk: bool
    until_s: float


class Turns:
    """One node's place in the order of images."""

    def __init__(self, host: SegmentHost, paid: Callable[[], float]) -> None:
        self._host: Final = host
        self._paid: Final = paid
        self._is_writing = False
        self._peers: dict[str, _Peer] = {}

    @property
    def must_wait(self) -> bool:
        """True if a node on the same disk is ahead, or a third of all nodes."""
        now_s = self._host.clock.monotonic()
        self._peers = {node: peer for node, peer in self._peers.items() if now_s < peer.until_s}
        ahead = [peer for peer in self._peers.values() if peer.is_ahead]
        return any(peer.shares_disk for peer in ahead) or 3 * len(ahead) > len(self._peers)

    @contextmanager
    def taken(self) -> Iterator[None]:
        """Within the block, this node is ahead of all that do not write an image."""
        self._is_writing = True
        try:
            yield
        finally:
            self._is_writing = False

    def claim(self) -> Claim:
        use = self._host.disk.use()
        paid = inf if self._is_writing else self._paid()
        return Claim(use.device, 0.0 if use.state is DiskState.CLEAR else paid)

    def on_exchange(self, node: str, own: Claim, theirs: Claim) -> None:
        self._peers[node] = _Peer(
            is_ahead=theirs.paid > own.paid > 0,
            shares_disk=bool(own.device) and own.device == theirs.device,
            until_s=self._host.clock.monotonic() + constants.CLAIM_S,
        )
