"""Plans membership changes: which segments are replaced, on which nodes, and when that is complete. Pure.

The input is the observed state, and the output is the next steps. Every step is idempotent and may be lost,
since the next plan contains it again. Segment G replaces segment F in these steps:

    begin    The metadata lists G beside F, in the next membership epoch.
    create   G's node is asked to create the segment (planned by segment_rules.py).
    tell     The members learn the epoch. Once a read quorum has learned it, a writer that does not know G
             cannot reach a write quorum. What the members had by then is the fence, which G must reach.
    finish   G has reached the fence, and has taken over the group's promised epochs and the rest of any
             lease from before the fence. The metadata lists G alone, in the next epoch.
    revert   Replaces finish if F recovers first or G is lost. The metadata lists F alone, in the next epoch.
    drop     A node that is no longer a member deletes its segment.

The number of copies changes by the same steps (copy_rules.py). To gain a copy, G takes only some of F's slots. To give
one up, G is a voter of other slots, so it needs no creation, and the first step is a handover.

If an operator has accepted the loss of a read quorum, fewer segments suffice for all these steps until the
group has a read quorum again.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final

from control_plane.probes.health import SUSPECT_AFTER_S, RepairTimeouts
from control_plane.state.models.core import (
    Group,
    Members,
    NodeId,
    PlacedVolume,
    Reason,
    SlotHolder,
    segments_by_node,
)
from control_plane.state.models.node_reports import SegmentReport
from control_plane.volumes.copy_rules import next_handover, slots_to_split_off
from control_plane.volumes.placement_rules import replacement_for
from control_plane.volumes.repair_steps import (
    Begin,
    Drop,
    EndLoss,
    Fence,
    Finish,
    HandOver,
    Key,
    RepairInputs,
    Revert,
    Step,
    Tell,
)
from volume.ids import GroupId, VolumeId
from volume.limits import LEASE_S
from volume.quorum import READ_QUORUM, SLOTS, SLOTS_PER_ZONE, WRITE_QUORUM
from volume.quorum_set import count_votes
from volume.segment_state import SegmentState

MOVES_AT_ONCE: Final = 4
"""How many healthy segments may be moved at the same time. Repairs have no limit."""


def plan_membership(
    volumes: Iterable[PlacedVolume], inputs: RepairInputs, timeouts: RepairTimeouts
) -> list[Step]:
    """The next steps for all groups, with at most one new membership epoch for each."""
    volumes = list(volumes)
    planner = _Planner(volumes, inputs, timeouts)
    volumes = [each for each in volumes if not each.is_restoring]
    return list(islice(chain.from_iterable(map(planner.plan, volumes)), inputs.steps_max))


def will_be_created(group: Group, member: SlotHolder, refusing: Collection[NodeId]) -> bool:
    """Will the member's node be asked to create the segment, and is it likely to succeed?"""
    return group.may_be_created(member) and (member.filling or member.node not in refusing)


class _Planner:
    """One planning pass. It tracks the nodes' load and the number of moves as it plans each group."""

    def __init__(
        self, volumes: Sequence[PlacedVolume], inputs: RepairInputs, timeouts: RepairTimeouts
    ) -> None:
        self._inputs = inputs
        self._timeouts = timeouts
        self._nodes = {node.id: node for node in inputs.nodes}
        self._load = segments_by_node(volumes)
        irregular = [*inputs.reports, *inputs.bad_since_s] if inputs.irregular is None else inputs.irregular
        reported = {key: report for key in irregular if (report := inputs.reports.get(key))}
        self._usable = self._find_usable(reported)
        self._present = {id for id in self._nodes if self._silent_s(id) < timeouts.unreachable_s}
        by_load = sorted(self._usable, key=self._load.__getitem__, reverse=True)
        self._least_load = {self._nodes[id].az: self._load[id] for id in by_load}
        """By zone: the fewest segments on a usable node."""
        self._holders: dict[tuple[VolumeId, GroupId], list[NodeId]] = {}
        """By group: the nodes that report an irregular segment of it."""
        for of_volume, of_group, node_id in reported:
            self._holders.setdefault((of_volume, of_group), []).append(node_id)
        self._irregular: dict[VolumeId, set[GroupId]] = defaultdict(set)
        for of_volume, of_group, _ in irregular:
            self._irregular[of_volume].add(of_group)
        unfinished = (groups for volume in volumes for groups in volume.placement.unfinished)
        self._moves = sum(
            len(each) for each in unfinished for it in each[0].members if it.reason is Reason.MOVE
        )
        self._settled: set[Members] = set()
        """Regular groups with these members need no step."""

    def plan(self, volume: PlacedVolume) -> Iterator[Step]:
        """Yield the volume's steps: first for the irregular groups, which include the changes in progress."""
        placement = volume.placement
        changing = (group for groups in placement.unfinished if groups[0].successors for group in groups)
        irregular = self._irregular[volume.id] | {
            it.id for it in chain(changing, placement.with_accepted_loss)
        }
        for group in (group for group in placement if group.id in irregular) if irregular else ():
            yield from self._steps(volume, group)
        for groups in placement.by_members:
            for group in (group for group in groups if group.id not in irregular):
                if group.members in self._settled or not (steps := self._steps(volume, group)):
                    self._settled.add(group.members)
                    break
                yield from steps

    def _steps(self, volume: PlacedVolume, group: Group) -> list[Step]:
        if group.loss_accepted and self._healthy_votes(volume, group) >= READ_QUORUM:
            return [EndLoss(volume, group)] if self._has_quorum_since_loss(volume, group) else []
        if self._needs_no_step(volume, group):
            return []
        change = self._change(volume, group)
        steps: list[Step] = [change] if change is not None else []
        if change is None and self._must_send_membership(volume, group):
            steps.append(Tell(volume, group, self._awaited(volume, group)))
        return steps + self._drops(volume, group)

    def _needs_no_step(self, volume: PlacedVolume, group: Group) -> bool:
        """Does the group need no step? That is true of nearly all groups, so it is checked in one pass."""
        if len(group.members) != self._inputs.copies or group.handovers:
            return False
        for member in group.members:
            key = volume.id, group.id, member.node
            report = self._inputs.reports.get(key)
            if member.filling or member.node not in self._present or key in self._inputs.bad_since_s:
                return False
            if report is None or report.membership_epoch < group.membership_epoch:
                return False
        return (volume.id, group.id) not in self._holders and not self._unsettled(group)

    def _change(self, volume: PlacedVolume, group: Group) -> Begin | HandOver | Finish | Revert | None:
        for replacement in group.successors:
            step = self._continue_change(volume, group, replacement)
            if step is not None:
                return step
        if handover := self._handover(volume, group):
            return handover
        changing = {slot for member in group.successors for slot in member.slots}
        suspects = {
            member.slot: why
            for member in group.voters
            if changing.isdisjoint(member.slots) and (why := self._replacement_reason(volume, group, member))
        }
        for slot, why in suspects.items():
            if (step := self._repair(volume, group, slot, why)) is not None:
                return step
        if not suspects and self._moves < MOVES_AT_ONCE:
            return self._add_copy(volume, group) or self._move(volume, group)
        return None

    # Changes in progress

    def _continue_change(
        self, volume: PlacedVolume, group: Group, replacement: SlotHolder
    ) -> Begin | Finish | Revert | None:
        voter = group.voter_of(replacement.slot)
        is_repair = replacement.reason is Reason.REPAIR
        if voter is not None and is_repair and self._is_healthy(volume, group, voter):
            return Revert(volume, group, replacement, f"{voter.node} is back")
        if voter is not None and self._is_unwanted(group, replacement, voter):
            return Revert(volume, group, replacement, f"the number of copies is now {self._inputs.copies}")
        fence = self._inputs.fences.get((volume.id, group.id))
        if fence is not None and self._is_filled(volume, group, replacement, fence):
            # The newest writer may not know the replacement yet. Promising its epoch keeps older writers out.
            promised = max(fence.promised, volume.epoch)
            lease_left_s = max(0.0, fence.since_s + LEASE_S - self._inputs.now_s)
            return Finish(volume, group, replacement, promised, self._awaited(volume, group), lease_left_s)
        why = self._replacement_reason(volume, group, replacement)
        if not why and voter and (obstacle := self._obstacle(volume, group, replacement, voter)):
            return Revert(volume, group, replacement, obstacle)
        why = why or self._refusal(volume, group, replacement)
        if not why:
            return None
        if voter is not None:
            return Revert(volume, group, replacement, f"its replacement: {why}")
        return self._repair(volume, group, replacement.slot, f"its replacement: {why}")

    def _is_unwanted(self, group: Group, successor: SlotHolder, voter: SlotHolder) -> bool:
        """Does the change lead away from the wanted number of copies, or keep the group from giving one up?"""
        excess = len(group.voters) - self._inputs.copies
        if successor in group.handovers:
            return excess <= 0
        if successor.slot != voter.slot:  # the voter keeps its earlier slots
            return excess >= 0
        return excess > 0 and successor.node in self._inputs.refusing

    def _is_filled(self, volume: PlacedVolume, group: Group, replacement: SlotHolder, fence: Fence) -> bool:
        report = self._report(volume, group, replacement.node)
        if replacement in group.handovers:
            has_reached = fence.epoch == group.membership_epoch and replacement.node in fence.reached_by
            return has_reached and self._is_healthy(volume, group, replacement)
        return (
            replacement.created  # or else its node would be asked to recreate it, empty, once it votes
            and fence.epoch == group.membership_epoch
            and self._answers(replacement.node)
            and report is not None
            and report.state is SegmentState.FILLING
            and report.scl >= fence.scl
            and report.timeline_epoch >= fence.timeline_epoch
        )

    def _obstacle(self, volume: PlacedVolume, group: Group, successor: SlotHolder, voter: SlotHolder) -> str:
        """Return why a move from this voter should be abandoned although its target is sound, or ""."""
        if successor.reason is not Reason.MOVE:
            return ""
        if voter.slot != successor.slot and (why := self._replacement_reason(volume, group, voter)):
            return why  # the voter's other slots need a repair
        healthy = {each for each in group.voters if self._is_healthy(volume, group, each)}
        without_replacements = count_votes(group.members, healthy.__contains__)
        if without_replacements < WRITE_QUORUM <= group.votes(healthy.__contains__):
            return "commits would wait for it, because other copies are unavailable"
        return ""

    # Repairs

    def _replacement_reason(self, volume: PlacedVolume, group: Group, member: SlotHolder) -> str:
        """Why the segment should be replaced; empty if it should not, or not yet."""
        silent_s = self._silent_s(member.node)
        if silent_s >= self._timeouts.unreachable_s:
            return f"{member.node} has not answered for {silent_s:.0f} s"
        since_s = self._inputs.bad_since_s.get((volume.id, group.id, member.node))
        answered_s = self._inputs.now_s - silent_s
        if since_s is None or answered_s - since_s < self._timeouts.failed_s:
            return ""
        report = self._report(volume, group, member.node)
        if report is not None:
            return report.state_text
        if will_be_created(group, member, self._inputs.refusing):
            return ""
        return f"{member.node} does not have it"

    def _refusal(self, volume: PlacedVolume, group: Group, replacement: SlotHolder) -> str:
        """Return why a replacement should be abandoned because its node lacks disk space, or "" to keep it.

        A replacement that has been created, or that repairs a segment, is kept unless another node could take
        its place.
        """
        if replacement.node not in self._inputs.refusing or replacement in group.handovers:
            return ""
        report = self._report(volume, group, replacement.node)
        without_room = report is not None and report.state is SegmentState.LACKS_ROOM
        if replacement.created and not without_room:
            return ""
        slot = replacement.slot
        other = replacement_for(group, slot, self._inputs.nodes, self._load, self._usable)
        if other is None and (replacement.reason is Reason.REPAIR or replacement.created):
            return ""
        return f"{replacement.node} cannot {'hold' if without_room else 'make'} it"

    def _is_healthy(self, volume: PlacedVolume, group: Group, member: SlotHolder) -> bool:
        report = self._report(volume, group, member.node)
        return self._answers(member.node) and report is not None and report.state.serves

    def _awaited(self, volume: PlacedVolume, group: Group) -> Collection[NodeId]:
        """Return the voters that may respond soon, even if they are unreachable now. See `Tell.awaited`."""
        if not group.loss_accepted:
            return ()
        return frozenset(
            voter.node
            for voter in group.voters
            if not self._replacement_reason(volume, group, voter)
            and not (group.may_be_created(voter) and self._report(volume, group, voter.node) is None)
        )

    def _healthy_votes(self, volume: PlacedVolume, group: Group) -> int:
        return group.votes(lambda member: self._is_healthy(volume, group, member))

    def _has_quorum_since_loss(self, volume: PlacedVolume, group: Group) -> bool:
        """Has a read quorum responded since the loss was accepted? A node that has just died still looks healthy."""
        accepted_s = self._inputs.loss_accepted_s.get((volume.id, group.id), 0.0)

        def is_back(member: SlotHolder) -> bool:
            answered_s = self._inputs.now_s - self._silent_s(member.node)
            return answered_s >= accepted_s and self._is_healthy(volume, group, member)

        return group.votes(is_back) >= READ_QUORUM

    def _repair(self, volume: PlacedVolume, group: Group, slot: int, why: str) -> Begin | None:
        """Replace the slot's segment.

        Returns None if too few healthy segments can fill it, or no node can take it.
        """
        if self._healthy_votes(volume, group) < (1 if group.loss_accepted else READ_QUORUM):
            return None
        voter = group.voter_of(slot) or next(m for m in group.members if m.slot == slot)
        report = self._report(volume, group, voter.node)
        if voter.node in self._usable and report is None:
            # The node is healthy but has lost its segment, so it may hold the new one.
            return Begin(volume, group, slot, voter.node, Reason.REPAIR, why)
        target = replacement_for(group, slot, self._inputs.nodes, self._load, self._usable)
        if target is None:
            return None
        self._load[target] += 1
        return Begin(volume, group, slot, target, Reason.REPAIR, why)

    # The number of copies

    def _handover(self, volume: PlacedVolume, group: Group) -> HandOver | None:
        """Give up a copy if the group has too many. A lost one is given up instead of being repaired."""
        if len(group.voters) <= self._inputs.copies or group.successors:
            return None
        lost = {each.node for each in group.voters if self._replacement_reason(volume, group, each)}
        if (pair := next_handover(group, self._nodes, self._load, lost)) is None:
            return None
        giver, receiver = pair
        is_ready = receiver.created and self._is_healthy(volume, group, receiver)
        if not is_ready or self._healthy_votes(volume, group) < READ_QUORUM:
            return None
        return HandOver(volume, group, giver, receiver.node)

    def _add_copy(self, volume: PlacedVolume, group: Group) -> Begin | None:
        """Fill another copy if the group has too few, but only while the whole group is healthy."""
        if len(group.voters) >= self._inputs.copies or group.successors:
            return None
        if not all(self._is_healthy(volume, group, member) for member in group.voters):
            return None
        for slot in slots_to_split_off(group):
            if target := replacement_for(group, slot, self._inputs.nodes, self._load, self._usable):
                self._moves += 1
                self._load[target] += 1
                return Begin(
                    volume, group, slot, target, Reason.MOVE, f"{self._inputs.copies} copies are wanted"
                )
        return None

    # Moves

    def _move(self, volume: PlacedVolume, group: Group) -> Begin | None:
        """Move a healthy segment to a better node, but only while the whole group is healthy."""
        if group.votes(lambda _: True) < SLOTS or not (unsettled := self._movable(group)):
            return None
        if not all(self._is_healthy(volume, group, member) for member in group.voters):
            return None
        # The most urgent member comes first, because its move may make the others unnecessary.
        unsettled.sort(key=lambda each: (not self._nodes[each.node].draining, -self._load[each.node]))
        for member in unsettled:
            why, target = self._better_node(group, member)
            if target is not None:
                self._moves += 1
                self._load[target] += 1
                self._load[member.node] -= 1
                return Begin(volume, group, member.slot, target, Reason.MOVE, why)
        return None

    def _movable(self, group: Group) -> list[SlotHolder]:
        """Return the members that may move now.

        One member of a group moves at a time, except that two draining members of one zone move together, as
        when a machine joins.
        """
        if not group.successors:
            return self._unsettled(group)
        if any(each.more_slots for each in group.members):
            return []
        first, *others = group.replacements
        if others or first.reason is not Reason.MOVE or (leaving := group.voter_of(first.slot)) is None:
            return []
        drained = [each for each in group.voters if each != leaving and self._nodes[each.node].draining]
        return [each for each in drained if self._nodes[each.node].az == self._nodes[leaving.node].az]

    def _unsettled(self, group: Group) -> list[SlotHolder]:
        """Return the members that may have a better node. Finding one scans all nodes, so it must be rare."""
        holders = [self._nodes[member.node] for member in group.voters]
        zones, machines = self._zones_of_slots(group), [each.failure_domain for each in holders]
        return [
            member
            for member, node in zip(group.voters, holders, strict=True)
            if len(member.slots) <= SLOTS_PER_ZONE  # commits would wait for the replacement of a larger one
            and (
                node.draining
                or zones.count(node.az) > SLOTS_PER_ZONE
                or (node.failure_domain and machines.count(node.failure_domain) > 1)
                or self._load[node.id] - self._least_load.get(node.az, 0) >= 2
            )
        ]

    def _zones_of_slots(self, group: Group) -> list[str]:
        return [self._nodes[member.node].az for member in group.voters for _ in member.slots]

    def _better_node(self, group: Group, member: SlotHolder) -> tuple[str, NodeId | None]:
        target = replacement_for(group, member.slot, self._inputs.nodes, self._load, self._usable)
        if target is None:
            return "", None
        node = self._nodes[member.node]
        if node.draining:
            return f"{member.node} is drained", target
        zones = self._zones_of_slots(group)
        to = self._nodes[target].az
        if zones.count(node.az) > SLOTS_PER_ZONE > zones.count(to):
            return f"{zones.count(node.az)} of the group are in {node.az}", target
        machines = [
            self._nodes[other.node].failure_domain or None for other in group.voters if other != member
        ]
        relief = machines.count(node.failure_domain) - machines.count(self._nodes[target].failure_domain)
        if to == node.az and relief > 0:
            return f"{node.machine} has another copy of the group", target
        if to == node.az and not relief and self._load[member.node] - self._load[target] >= 2:
            return f"{target} has room", target
        return "", None

    # Propagating epochs and dropping segments

    def _must_send_membership(self, volume: PlacedVolume, group: Group) -> bool:
        """Is a replacement waiting for its fence, or does a reachable member not know the epoch or an accepted loss?"""
        return bool(group.successors) or any(
            self._answers(member.node)
            and (report := self._report(volume, group, member.node)) is not None
            and (
                not self._knows_epoch(volume, group, member)
                or (group.loss_accepted and report.state is SegmentState.UNCERTAIN)
            )
            for member in group.members
        )

    def _knows_epoch(self, volume: PlacedVolume, group: Group, member: SlotHolder) -> bool:
        report = self._report(volume, group, member.node)
        return report is not None and report.membership_epoch >= group.membership_epoch

    def _drops(self, volume: PlacedVolume, group: Group) -> list[Step]:
        if group.votes(lambda voter: self._knows_epoch(volume, group, voter)) < READ_QUORUM:
            return []
        members = {member.node for member in group.members}
        return [
            Drop(volume, group, node)
            for node in self._holders.get((volume.id, group.id), ())
            if node not in members and node in self._nodes and self._answers(node)
        ]

    def _report(self, volume: PlacedVolume, group: Group, node: NodeId) -> SegmentReport | None:
        return self._inputs.reports.get((volume.id, group.id, node))

    def _silent_s(self, node: NodeId) -> float:
        return self._inputs.silent_s.get(node, 0.0)

    def _answers(self, node: NodeId) -> bool:
        return self._silent_s(node) <= SUSPECT_AFTER_S

    def _find_usable(self, irregular: Mapping[Key, SegmentReport]) -> Collection[NodeId]:
        """Nodes that segments may be placed on."""
        reports = irregular.items()
        failed = {node for (_, _, node), report in reports if report.state is SegmentState.DISK_FAILED}
        return {
            node.id
            for node in self._inputs.nodes
            if not node.draining
            and self._answers(node.id)
            and node.id not in failed
            and node.id not in self._inputs.unfit
            and node.id not in self._inputs.refusing
        }
