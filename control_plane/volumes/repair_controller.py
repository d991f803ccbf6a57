"""Replaces segments: observes the nodes, plans steps (repair_rules.py), and executes them.

Each decision is stored in the metadata before a node learns of it. Only the fences, and the times since which
segments have been failing, are kept solely in memory. After a restart they are determined again.
"""

import asyncio
import math
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from control_plane.metadata.batches import ChangeBatcher
from control_plane.metadata.metadata import Metadata
from control_plane.probes.health import SUSPECT_AFTER_S, RepairTimeouts, answers, disk_failure
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.reports import MembershipAck, without_ages
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.models.core import Group, Node, NodeId, PlacedVolume, SlotHolder
from control_plane.state.models.node_reports import SegmentReport
from control_plane.state.rules import begin_change, begin_handover, end_change
from control_plane.state.state import State
from control_plane.state.volumes.irregular_groups import Reports, irregular_on
from control_plane.volumes.copy_rules import without_empty_surplus
from control_plane.volumes.deletion_rules import orphan_segments, prune_records
from control_plane.volumes.orphans import drop_orphans
from control_plane.volumes.repair_rules import plan_membership, will_be_created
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
    fence_of,
)
from runtime.clock import Clock
from runtime.logs import get_logger
from volume.errors import StaleEpoch, VolumeError
from volume.ids import Epoch, GroupId, VolumeId

events = get_logger("control.repairs")

_STEPS_AT_ONCE: Final = 64
_STEPS_PER_NODE: Final = 8
"""More nodes can fill more segments at once."""

_IRREGULAR_MAX: Final = 512
_TURN_S: Final = 60.0
"""A round examines only so many irregular segments of a volume on each node, and this much later the next ones."""

_FROZEN_S: Final = 20.0
"""A longer gap between rounds means that the control plane itself was frozen.

Missing responses of nodes then mean nothing. This is longer than all timeouts of one round together.
"""


def in_turn(irregular: list[GroupId], groups: int, now_s: float) -> list[GroupId]:
    """Choose among the sorted irregular groups of a node, so that those that cannot be repaired block no others."""
    first = bisect_left(irregular, int(now_s / _TURN_S) * _IRREGULAR_MAX % max(1, groups))
    return (irregular[first:] + irregular[:first])[:_IRREGULAR_MAX]


class _SegmentReports(Mapping[Key, SegmentReport]):
    """A view of the nodes' reports by segment."""

    def __init__(self, reports: Reports) -> None:
        self._reports = reports

    def __getitem__(self, key: Key) -> SegmentReport:
        volume, group, node = key
        return self._reports[node].volumes[volume].segments[group]

    def __iter__(self) -> Iterator[Key]:
        for node, report in self._reports.items():
            yield from ((id, group, node) for id, held in report.volumes.items() for group in held.segments)

    def __len__(self) -> int:
        return sum(1 for _ in self)


class RepairController:
    """The controller of the protection groups' membership. It also garbage-collects deleted volumes."""

    def __init__(
        self,
        metadata: Metadata,
        rpc_clients: RpcClients,
        node_poller: NodePoller,
        clock: Clock,
        timeouts: RepairTimeouts,
        is_creating: Callable[[VolumeId, GroupId, NodeId], bool],
    ) -> None:
        """`is_creating` tells whether a request to create a segment of that group is pending at the node."""
        self._metadata = metadata
        self._batches = ChangeBatcher(metadata)
        self._rpc_clients = rpc_clients
        self._node_poller = node_poller
        self._clock = clock
        self._timeouts = timeouts
        self._is_creating = is_creating
        self._watching_since_s = self._acted_s = clock.monotonic()
        self._bad_since_s: dict[Key, float] = {}
        self._fences: dict[tuple[VolumeId, GroupId], Fence] = {}
        self._loss_accepted_s: dict[tuple[VolumeId, GroupId], float] = {}

    async def reconcile(self) -> None:
        """Run one round. Whatever fails is planned again in the next round."""
        state = await self._metadata.state()
        volumes, nodes = state.volumes(), state.nodes
        at_once = max(_STEPS_AT_ONCE, _STEPS_PER_NODE * len(nodes))
        inputs = replace(self._inputs(volumes, nodes, at_once), copies=state.copies)
        if await self._note_created(volumes, inputs):
            volumes = (await self._metadata.state()).volumes()
        steps = plan_membership(volumes, inputs, self._timeouts)
        by_id = {node.id: node for node in nodes}
        await asyncio.gather(*(self._execute(step, by_id) for step in steps))
        await self._collect_garbage(at_once, inputs.silent_s)

    async def _collect_garbage(self, at_once: int, silent_s: Mapping[NodeId, float]) -> None:
        """Remove what is left of deleted volumes: their segments, their records, and their fences. Also remove surplus nodes."""
        state = await self._metadata.state()
        live = {each.id for each in state.volumes()}
        self._fences = {key: fence for key, fence in self._fences.items() if key[0] in live}
        reports = {node: seen.report for node, seen in self._node_poller.node_reports().items()}
        orphans = orphan_segments(state, reports, self._node_poller.answering())
        await drop_orphans(self._rpc_clients, state.nodes, orphans, at_once)
        if prune_records(state) is not state:
            await self._metadata.change(prune_records)
        # A removal deletes the node's directory. Unlike a drop, it cannot be refused for a newer membership.
        occupied = {
            it.id
            for it in state.nodes
            if it.surplus
            and silent_s.get(it.id, 0.0) < self._timeouts.unreachable_s
            and (it.id not in reports or (reports[it.id].volumes and not disk_failure(reports[it.id])))
        }
        if without_empty_surplus(state, occupied) is not state:
            await self._metadata.change(without_empty_surplus, occupied)

    def _inputs(self, volumes: Sequence[PlacedVolume], nodes: Sequence[Node], at_once: int) -> RepairInputs:
        now = self._clock.monotonic()
        if now - self._acted_s > _FROZEN_S:
            self._watching_since_s = now
        self._acted_s = now
        seen = self._node_poller.node_reports()
        silent_s = {
            node.id: self._silent_s(seen[node.id].ago_s if node.id in seen else None, now) for node in nodes
        }
        reports = _SegmentReports(without_ages(seen))
        irregular = {
            (volume.id, id, node): volume.groups[id]
            for volume in volumes
            if not volume.is_restoring
            for node, one in seen.items()
            for id in in_turn(irregular_on(volume, node, one.report), len(volume.groups), now)
        }
        self._note_bad(irregular, reports, now)
        lost = [(volume.id, group.id) for volume in volumes for group in volume.placement.with_accepted_loss]
        self._loss_accepted_s = {key: self._loss_accepted_s.get(key, now) for key in lost}
        unfit = [node.id for node in nodes if node.id not in seen or disk_failure(seen[node.id].report)]
        refusing = self._node_poller.refusing()
        return RepairInputs(
            now,
            nodes,
            silent_s,
            reports,
            self._bad_since_s,
            self._fences,
            unfit,
            refusing,
            irregular,
            at_once,
            loss_accepted_s=self._loss_accepted_s,
        )

    def _silent_s(self, ago_s: float | None, now: float) -> float:
        """Return how long the node has been unreachable while the control plane was running.

        If its last response is old, the result is above SUSPECT_AFTER_S.
        """
        listened_s = now - self._watching_since_s
        if ago_s is None or answers(ago_s):
            return listened_s if ago_s is None else ago_s
        return min(ago_s, max(listened_s, math.nextafter(SUSPECT_AFTER_S, math.inf)))

    def _note_bad(
        self, irregular: Mapping[Key, Group], reports: Mapping[Key, SegmentReport], now: float
    ) -> None:
        """Record since when segments have been failed or missing on reachable nodes."""
        refusing = self._node_poller.refusing()
        ago_s = {
            id: seen.ago_s for id, seen in self._node_poller.node_reports().items() if answers(seen.ago_s)
        }
        bad: dict[Key, float] = {}
        for key, group in irregular.items():
            _, _, node = key
            if node not in ago_s or not (
                member := next((it for it in group.members if it.node == node), None)
            ):
                continue
            if (report := reports.get(key)) is not None:
                is_bad = report.state.has_failed
            else:
                is_bad = not (self._is_creating(*key) or will_be_created(group, member, refusing))
            if is_bad:
                bad[key] = self._bad_since_s.get(key, now - ago_s[node])
        self._bad_since_s = bad

    async def _note_created(self, volumes: Sequence[PlacedVolume], inputs: RepairInputs) -> bool:
        """Mark segments as created that nodes report without having confirmed them. True if there were any."""
        found = [
            (volume, group, voter)
            for volume in volumes
            if not volume.is_restoring
            for groups in volume.placement.unfinished
            for voter in groups[0].voters
            if not voter.created
            and answers(inputs.silent_s.get(voter.node))
            and not self._is_creating(volume.id, groups[0].id, voter.node)
            for group in groups
            if (report := inputs.reports.get((volume.id, group.id, voter.node))) is not None
            and report.id.slot == voter.slot
        ]

        def note(state: State) -> State:
            for volume, group, voter in found[:_IRREGULAR_MAX]:
                state = rules.mark_created(state, volume.name, group.id, voter.slot, voter.node)
            return state

        if found:
            await self._metadata.change(note)
        return bool(found)

    async def _execute(self, step: Step, nodes: dict[NodeId, Node]) -> None:
        try:
            match step:
                case Begin():
                    await self._begin(step)
                case HandOver():
                    await self._hand_over(step)
                case Tell():
                    await self._send_membership(step.volume, step.group, nodes, step.awaited)
                case Finish():
                    await self._finish(step, nodes)
                case Revert():
                    await self._revert(step)
                case Drop():
                    await self._rpc_clients.drop_segment(step.volume.id, step.group, nodes[step.node].address)
                case EndLoss():
                    await self._metadata.change(
                        rules.set_loss_accepted, step.volume.name, step.group.id, False
                    )
                    events.info("group.read_quorum_again", volume=step.volume.name, group=step.group.id)
        except VolumeError as error:
            reason = f"{type(error).__name__}: {error}"
            events.info(
                "membership.step_failed", step=type(step).__name__, group=step.group.id, reason=reason
            )

    async def _begin(self, step: Begin) -> None:
        volume, group = step.volume, step.group
        await self._batches.change(
            lambda state: begin_change(
                state, volume.name, group.id, group.membership_epoch, step.slot, step.target, step.reason
            )
        )
        self._bad_since_s.pop((volume.id, group.id, step.target), None)
        events.info(
            f"{step.reason}.begun",
            volume=volume.name,
            group=group.id,
            slot=step.slot,
            target=step.target,
            membership=group.membership_epoch + 1,
            why=step.why,
        )

    async def _hand_over(self, step: HandOver) -> None:
        name, group, slot = step.volume.name, step.group, step.giver.slot
        await self._batches.change(
            lambda state: begin_handover(state, name, group.id, group.membership_epoch, slot, step.receiver)
        )
        events.info(
            "move.begun",
            volume=name,
            group=group.id,
            slot=slot,
            target=step.receiver,
            membership=group.membership_epoch + 1,
            why=f"the group gives up its copy on {step.giver.node}",
        )

    async def _send_membership(
        self, volume: PlacedVolume, group: Group, nodes: dict[NodeId, Node], awaited: Collection[NodeId]
    ) -> None:
        """Send the epoch to all reachable members.

        Replacements must reach what these members have by then.
        """
        acks: dict[NodeId, MembershipAck] = {}

        async def tell(member: SlotHolder) -> None:
            # The node is unreachable or lacks the segment; the others may suffice.
            with suppress(VolumeError):
                acks[member.node] = await self._rpc_clients.set_membership(
                    volume, group, member, nodes, Epoch(0)
                )

        answering = self._node_poller.answering()
        await asyncio.gather(*(tell(member) for member in group.members if member.node in answering))
        key = (volume.id, group.id)
        fence = fence_of(group, acks, self._fences.get(key), self._clock.monotonic(), awaited)
        if fence is not None:
            self._fences[key] = fence

    async def _finish(self, step: Finish, nodes: dict[NodeId, Node]) -> None:
        volume, group, new = step.volume, step.group, step.replacement
        # Before the new member gets a vote, it takes over the epoch promises and the lease that the group has
        # granted.
        await self._rpc_clients.set_membership(volume, group, new, nodes, step.promised, step.lease_left_s)
        after = (await self._end_change(step, keep_new=True)).volume(volume.name)
        events.info(f"{new.reason}.done", volume=volume.name, group=group.id, slot=new.slot, node=new.node)
        await self._send_membership(after, after.groups[group.id], nodes, step.awaited)

    async def _revert(self, step: Revert) -> None:
        volume, group, new = step.volume, step.group, step.replacement
        await self._end_change(step, keep_new=False)
        events.info(
            f"{new.reason}.cancelled", volume=volume.name, group=group.id, slot=new.slot, why=step.why
        )

    async def _end_change(self, step: Finish | Revert, *, keep_new: bool) -> State:
        name, group, slot = step.volume.name, step.group, step.replacement.slot

        def end(state: State) -> State:
            # A writer that has opened the volume meanwhile may recover without the new member, which would still
            # acknowledge the writer before it.
            if isinstance(step, Finish) and state.volume(name).epoch > step.promised:
                raise StaleEpoch(f"finish the change of pg{group.id}: {name} has a newer writer")
            return end_change(state, name, group.id, group.membership_epoch, slot, keep_new=keep_new)

        return await self._batches.change(end)
