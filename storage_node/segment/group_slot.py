"""A segment's place in its group: its slot and the other members. Pure."""

from typing import Final

from volume.errors import StaleMembership, UnknownSegment
from volume.ids import SegmentId
from volume.quorum_set import Member, QuorumSet


class GroupMembership:
    def __init__(self, node: str, id: SegmentId, membership: QuorumSet) -> None:
        self.node: Final = node
        self.id: Final = id
        self.membership: Final = membership
        own = membership.of(node)
        self.removed: Final = own is None or own.slot != id.slot
        """The segment is no longer a member: another node has replaced it, or its node has another slot now."""
        self.filling: Final = own is not None and own.filling and not self.removed
        """The segment is a replacement that is not complete yet, so it has no vote."""

    @property
    def peers(self) -> tuple[Member, ...]:
        return tuple(member for member in self.membership.members if member.node != self.node)

    def check_member(self) -> None:
        """Raises UnknownSegment."""
        if self.removed:
            raise UnknownSegment(f"use {self.id}: {self.node} is no member in epoch {self.membership.epoch}")

    def check_epoch(self, epoch: int) -> None:
        """Refuse a sender that knows only an older membership. Raises StaleMembership."""
        if epoch < self.membership.epoch:
            raise StaleMembership(
                f"use {self.id} in membership epoch {epoch}: it is {self.membership.epoch} now"
            )

    def check_slot(self, slot: int, epoch: int, *, filling: bool) -> None:
        """Refuse a sender that means another segment. If a replacement is begun again, the node may still have the
        segment of the first attempt, which will be removed. Raises UnknownSegment."""
        if slot != self.id.slot:
            raise UnknownSegment(f"use {SegmentId(self.id.group, slot)}: {self.node} has {self.id}")
        if filling and self.membership.epoch < epoch:
            raise UnknownSegment(
                f"use {self.id} in membership epoch {epoch}: {self.node} still knows {self.membership.epoch}"
            )
