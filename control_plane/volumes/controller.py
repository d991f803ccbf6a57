"""Grants writer epochs, places protection groups, and creates their segments.

Every change is stored in the metadata before a caller learns of it. Every method is safe to retry, and may be
interrupted at any point: control_plane/storage_controller.py completes what was started.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from cluster.engine import EngineName
from cluster.phase import Phase
from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.models.core import NodeId, PlacedVolume, segments_by_node
from control_plane.state.state import State
from control_plane.state.volumes.retention import is_incomplete_fork
from control_plane.state.volumes.ways_back import FencedLog
from control_plane.volumes.extended_leases import ExtendedLeases
from control_plane.volumes.fencing import fence
from control_plane.volumes.placement_rules import place
from control_plane.volumes.retention_controller import RetentionController
from control_plane.volumes.segment_creator import SegmentCreator
from control_plane.volumes.segment_rules import plan_segments, without_quorum
from runtime.clock import Clock
from runtime.logs import get_logger
from volume.errors import InvalidRequest, QuorumLost, StaleEpoch, VolumeBusy
from volume.ids import MAIN_VOLUME, Epoch, GroupId, VolumeId
from volume.quorum import WRITE_QUORUM
from volume.quorum_set import count_copies

events = get_logger("control.volumes")

FIRST_NODES_S: Final = 10.0
"""How long after its start the control plane waits for all nodes before it creates the first group.

With fewer nodes, some copies are missing at first, and are repaired later.
"""

INCOMPLETE_FORK_S: Final = 120.0
"""How long a fork may lack segments, without getting one, before it is deleted. The command that creates it gives up earlier."""

CREATE_AT_ONCE_MAX: Final = 64
"""How many segments one reconcile round creates. A node that was unreachable for long may lack hundreds."""

_CREATE_PER_NODE: Final = 8
"""The limit grows with the number of nodes."""


class Volumes:
    """The operations on volumes and their protection groups."""

    def __init__(
        self,
        metadata: Metadata,
        rpc_clients: RpcClients,
        node_poller: NodePoller,
        clock: Clock,
        first_engine: EngineName = EngineName.POSTGRES,
    ) -> None:
        self.windows: Final = RetentionController(metadata, rpc_clients, node_poller, clock)
        self._metadata = metadata
        self._node_poller = node_poller
        self._transport = rpc_clients.transport
        self._closed: set[VolumeId] = set()
        self.clock: Final = clock
        self._first_engine = first_engine
        self._incomplete_since_s: dict[VolumeId, float] = {}
        """For each fork that lacks segments, and so cannot be opened: when that was first seen after it last got one."""
        self.leases: Final = ExtendedLeases(metadata, clock)
        self._started_s = clock.monotonic()
        self._creator = SegmentCreator(
            metadata, rpc_clients, node_poller, lambda id: self._incomplete_since_s.pop(id, None)
        )

    async def open(self, name: str, instance: str) -> PlacedVolume:
        """Grant a new epoch. Nothing is granted while a group has too few segments to be written."""
        if not instance:
            raise InvalidRequest(f"open volume {name}: the request names no instance")
        volume = (await self._metadata.state()).volume(name)
        if not volume.groups:
            raise QuorumLost(f"open volume {name}: its first group has not been placed yet")
        await self.ensure_created(volume)
        # This is checked last: creating segments can take seconds, and another writer may be promoted in the
        # meantime.
        promoted = (await self._metadata.state()).writer_terms(name)
        if promoted and promoted[0].writer != instance:
            raise StaleEpoch(f"open volume {name}: {promoted[0].writer} writes it, not {instance}")

        def grant_epoch(state: State) -> State:
            if state.volume(name).id in self._closed or state.phase(name) is Phase.DELETING:
                raise VolumeBusy(f"open volume {name}: the cluster is leaving it")
            return rules.grant_epoch(state, name, instance, int(1e6 * self.clock.now()))

        granted = (await self._metadata.change(grant_epoch)).volume(name)
        events.info("epoch.granted", volume=name, epoch=granted.epoch, writer=instance)
        return granted

    @contextmanager
    def closed_to_writers(self, volumes: Collection[VolumeId]) -> Iterator[None]:
        """Grant no writer an epoch of these volumes during the block. Raises VolumeBusy if another block has one."""
        if not self._closed.isdisjoint(volumes):
            raise VolumeBusy("the cluster is already leaving its volume; try again")
        self._closed.update(volumes)
        try:
            yield
        finally:
            self._closed.difference_update(volumes)

    async def fence(self, volume: VolumeId) -> FencedLog:
        """Fence the writer of a volume that is `closed_to_writers`, and return its last commit."""
        return await fence(self._metadata, self._transport, self.clock, volume)

    async def confirm(self, name: str, epoch: Epoch) -> PlacedVolume:
        """Confirm that the writer's epoch is still the newest, which extends its lease."""
        volume = (await self._metadata.state()).volume(name)
        if epoch and epoch < volume.epoch:
            raise StaleEpoch(f"confirm epoch {epoch} of {name}: {volume.epoch} is granted to {volume.writer}")
        promoted = (await self._metadata.state()).writer_terms(name)
        if epoch and promoted and promoted[0].writer != volume.writer:
            raise StaleEpoch(f"confirm epoch {epoch} of {name}: {promoted[0].writer} is to write it now")
        if epoch:
            await self.leases.extend(volume.id)
        return volume

    async def add_group(self, name: str, group: GroupId, epoch: Epoch) -> PlacedVolume:
        """Add the group if the volume lacks it, and return once a write quorum of its segments exists."""
        volume = (await self._metadata.state()).volume(name)
        if epoch < volume.epoch:
            raise StaleEpoch(f"add group {group} to {name} in epoch {epoch}: now in {volume.epoch}")
        if epoch > volume.epoch:
            raise InvalidRequest(f"add group {group} to {name} in epoch {epoch}: only {volume.epoch} granted")
        if group >= len(volume.groups):
            await self._place(volume, group)
        return await self.ensure_created(volume, group)

    async def create_main(self, segment_size: int) -> None:
        """Create the volume of `main` once there are enough nodes for its first group."""
        state = await self._metadata.state()
        if state.has_volume(MAIN_VOLUME) and state.volume(MAIN_VOLUME).groups:
            return
        state = await self._metadata.change(
            rules.create_volume, MAIN_VOLUME, segment_size, self._first_engine
        )
        volume = state.volume(MAIN_VOLUME)
        soon = self.clock.monotonic() - self._started_s < FIRST_NODES_S
        if soon and len(self._node_poller.answering()) < state.copies:
            return
        if not volume.groups:
            await self._place(volume, GroupId(0))
            await self.create_missing()

    async def create_missing(self) -> None:
        """Ask reachable nodes to create every segment that they have not confirmed."""
        volumes = (await self._metadata.state()).volumes()
        answering = self._node_poller.answering()
        at_once = max(CREATE_AT_ONCE_MAX, _CREATE_PER_NODE * len(answering))
        await self._creator.create(plan_segments(volumes, answering, at_once))
        await self._delete_incomplete_forks(volumes)

    async def are_settled(self) -> bool:
        """Are all segments created, is none being replaced, and are all nodes reachable?"""
        state = await self._metadata.state()
        volumes, nodes = state.volumes(), state.nodes
        settled = any(it.groups for it in volumes) and not any(it.placement.unfinished for it in volumes)
        return settled and len(self._node_poller.answering()) == len(nodes)

    async def _delete_incomplete_forks(self, volumes: Sequence[PlacedVolume]) -> None:
        """Delete forks that are not complete in time, so that their source need not keep its history for them."""
        now = self.clock.monotonic()
        incomplete = {volume.id: volume for volume in volumes if is_incomplete_fork(volume)}
        self._incomplete_since_s = {id: self._incomplete_since_s.get(id, now) for id in incomplete}
        for id, since_s in list(self._incomplete_since_s.items()):
            if now - since_s > INCOMPLETE_FORK_S:
                events.warning("fork.given_up", volume=incomplete[id].name, after_s=round(now - since_s))
                await self._metadata.change(rules.delete_volume, incomplete[id].name)

    def is_creating(self, volume: VolumeId, group: GroupId, node: NodeId) -> bool:
        """Is a request to create this group's segment pending at the node?

        If so, it may appear at any moment.
        """
        return self._creator.is_creating(volume, group, node)

    async def _place(self, volume: PlacedVolume, group: GroupId) -> None:
        state = await self._metadata.state()
        load = segments_by_node(state.volumes())
        members = place(
            state.nodes, load, self._node_poller.fit() - self._node_poller.refusing(), state.copies
        )
        await self._metadata.change(
            lambda state: rules.add_group(state, _current(state, volume).name, group, members)
        )
        events.info(
            "group.placed", volume=volume.name, group=group, nodes=" ".join(member.node for member in members)
        )

    async def ensure_created(self, volume: PlacedVolume, group: GroupId | None = None) -> PlacedVolume:
        """Create the missing segments of this group, or of each group, if it has no write quorum.

        Raises QuorumLost if too few exist then.
        """
        volume = _current(await self._metadata.state(), volume)
        if volume.is_restoring:
            raise InvalidRequest(f"open volume {volume.name}: it is not restored yet")
        if short := without_quorum(volume, group):
            await self._creator.create_quorums(volume, short)
            volume = _current(await self._metadata.state(), volume)
        if short := without_quorum(volume, group):
            first = short[0][0]
            count = count_copies(WRITE_QUORUM, first.members, lambda each: each.created)
            raise QuorumLost(
                f"create group {first.id} of {volume.name}: {count.available} of {count.total}"
                f" segments made, {count.needed} needed"
            )
        return volume

    async def close(self) -> None:
        await self._creator.close()


def _current(state: State, volume: PlacedVolume) -> PlacedVolume:
    """Return the volume as it is now. Raises VolumeBusy if a backtrack has given its name to another volume."""
    if (found := state.volume(volume.name)).id != volume.id:
        raise VolumeBusy(f"{volume.name} has moved to another volume: try again")
    return found
