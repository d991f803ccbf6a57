"""Asks storage nodes to create segments, and records those that they confirm.

All segments of a volume that one node lacks share one task, and one change of the metadata.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from control_plane.metadata.batches import ChangeBatcher
from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.probes.segment_batches import SegmentBatches
from control_plane.state.models.core import Group, Node, NodeId, PlacedVolume, SlotHolder
from control_plane.volumes.segment_rules import CreateSegment, mark_all_created
from runtime.logs import get_logger
from runtime.loops import cancel_and_wait
from volume.errors import SegmentFailed, VolumeError
from volume.ids import GroupId, VolumeId
from volume.quorum import WRITE_QUORUM

events = get_logger("control.volumes")

SLOW_NODE_S: Final = 0.2
"""How long new groups wait for their other nodes once a write quorum has responded."""

_Members = dict[GroupId, SlotHolder]
_Creation = asyncio.Task[dict[GroupId, int]]


class SegmentCreator:
    """The pending requests to create segments."""

    def __init__(
        self,
        metadata: Metadata,
        rpc_clients: RpcClients,
        node_poller: NodePoller,
        on_progress: Callable[[VolumeId], object],
    ) -> None:
        """`on_progress` is called when a node has created voting segments of a volume."""
        self._metadata = metadata
        self._batches = ChangeBatcher(metadata)
        self._rpc_clients = rpc_clients
        self._node_poller = node_poller
        self._on_progress = on_progress
        self._pending: dict[tuple[VolumeId, NodeId], dict[_Creation, _Members]] = {}

    def is_creating(self, volume: VolumeId, group: GroupId, node: NodeId) -> bool:
        return any(group in members for members in self._pending.get((volume, node), {}).values())

    async def create(self, plan: Iterable[CreateSegment]) -> None:
        """Request these segments. Slow nodes finish in the background."""
        volumes, wanted = {}, defaultdict[tuple[VolumeId, NodeId], _Members](dict)
        for each in plan:
            volumes[each.volume.id] = each.volume
            wanted[each.volume.id, each.member.node][each.group.id] = each.member
        await self._request([(volumes[id], node, it) for (id, node), it in wanted.items()], {})

    async def create_quorums(self, volume: PlacedVolume, short: Iterable[Sequence[Group]]) -> None:
        """Request the missing voters of the groups from `without_quorum`. Return soon after each has a write quorum."""
        lacking, wanted = dict[GroupId, int](), defaultdict[NodeId, _Members](dict)
        for alike in short:
            first, ids = alike[0], [each.id for each in alike]
            lacking |= dict.fromkeys(ids, WRITE_QUORUM - first.created_count)
            for member in filter(first.may_be_created, first.voters):
                wanted[member.node] |= dict.fromkeys(ids, member)
        await self._request([(volume, node, members) for node, members in wanted.items()], lacking)

    async def close(self) -> None:
        await cancel_and_wait(*(task for pending in self._pending.values() for task in pending))

    async def _request(
        self, wanted: Sequence[tuple[PlacedVolume, NodeId, _Members]], lacking: Mapping[GroupId, int]
    ) -> None:
        if not wanted:
            return
        nodes = {node.id: node for node in (await self._metadata.state()).nodes}
        waiting, made = {task for each in wanted for task in self._begin(*each, nodes)}, Counter[GroupId]()
        while waiting:
            has_enough = all(made[group] >= count for group, count in lacking.items())
            timeout_s = SLOW_NODE_S if has_enough else None  # each request has a deadline of its own
            done, waiting = await asyncio.wait(
                waiting, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
            )
            if not done:
                return
            for task in done:
                made.update(task.result())

    def _begin(
        self, volume: PlacedVolume, node: NodeId, members: _Members, nodes: Mapping[NodeId, Node]
    ) -> list[_Creation]:
        """Return the tasks that create these segments. One is started for those that are not pending."""
        pending, tasks = self._pending.setdefault((volume.id, node), {}), []

        def on_done(task: _Creation) -> None:
            del pending[task]
            if not pending:
                del self._pending[volume.id, node]

        for task, requested in pending.items():
            others = {group: each for group, each in members.items() if requested.get(group) != each}
            if len(others) < len(members):
                members = others
                tasks.append(task)
        if members:
            tasks.append(task := asyncio.create_task(self._create_on(volume, node, members, nodes)))
            pending[task] = members
            task.add_done_callback(on_done)
        return tasks

    async def _create_on(
        self, volume: PlacedVolume, node: NodeId, members: _Members, nodes: Mapping[NodeId, Node]
    ) -> dict[GroupId, int]:
        """Return the groups whose segments are created and recorded, with the votes of each segment."""
        slots: dict[GroupId, int] = {}

        def on_created(groups: Sequence[GroupId], error: VolumeError | None) -> None:
            first = members[groups[0]]
            fields = {"node": node, "group": groups[0], "slot": first.slot, "count": len(groups)}
            if error is not None:
                if isinstance(error, SegmentFailed):
                    self._node_poller.note_refusal(node)
                events.warning("segment.not_created", **fields, reason=f"{type(error).__name__}: {error}")
                return
            slots.update((group, members[group].slot) for group in groups)
            self._node_poller.forget_refusal(node)
            if not first.filling:
                self._on_progress(volume.id)
            events.info("segment.created", **fields)

        await SegmentBatches(self._rpc_clients, volume.id, nodes[node]).create(
            volume, members, nodes, on_created
        )
        try:
            if slots:
                await self._batches.change(lambda state: mark_all_created(state, volume.id, node, slots))
        except VolumeError as error:
            on_created(list(slots), error)
            return {}
        return {group: len(members[group].slots) for group in slots}
