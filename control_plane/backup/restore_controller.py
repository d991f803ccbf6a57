"""Restores clusters from backups. control_plane/volumes/restore_rules.py describes the states of a restore.

A restore is stored in the metadata before any node learns of it. If the control plane stops while it is
preparing a volume, the next leader restarts that restore.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from backup.contents import BackupIndex
from backup.locks import RENEW_S, acquire, release
from backup.restore_plan import RestorePlan, plan_restore, plan_snapshot_restore
from backup.store import BackupStore
from cluster.volume_names import restoring
from control_plane.metadata.metadata import Metadata
from control_plane.probes.fan_out import gather_responses
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import (
    Group,
    NodeId,
    PlacedVolume,
    RestoreSpec,
    RestoreState,
    SlotHolder,
)
from control_plane.volumes import restore_rules
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, Signal, cancel_and_wait
from runtime.objects.access import ARCHIVE_KEY, ObjectStoreAccess
from runtime.objects.keyring import Keyring
from volume.errors import (
    ArchiveDamaged,
    InvalidRequest,
    NotRestorable,
    PeerUnavailable,
    UnknownFormat,
    VolumeError,
)
from volume.ids import GroupId, VolumeId
from volume.quorum import WRITE_QUORUM

events = get_logger("control.restores")

_ROUND_S: Final = 1.0
_POLL_S: Final = 0.05
_SEGMENTS_AT_ONCE: Final = 64
_NODES_S: Final = 5.0
"""How long a restore waits for nodes that may be starting.

Segments that are still missing then are repaired.
"""

_ATTEMPTS: Final = 3
"""An object may be missing only because the backup's cluster has just merged old log chunks."""

_FATAL_ERRORS: Final = (ArchiveDamaged, NotRestorable, UnknownFormat, InvalidRequest)


class RestoreController:
    """The controller of restores."""

    def __init__(
        self,
        metadata: Metadata,
        rpc_clients: RpcClients,
        node_poller: NodePoller,
        keyring: Keyring,
        clock: Clock,
        rng: random.Random,
        make_cluster: Callable[[str], Awaitable[None]],
    ) -> None:
        """`make_cluster` gives the prepared volume this name and a writer."""
        self._metadata = metadata
        self._rpc_clients = rpc_clients
        self._node_poller = node_poller
        self._keyring = keyring
        self._clock = clock
        self._rng = rng
        self._create_cluster = make_cluster
        self._started_s = clock.monotonic()
        self._restore_plans: dict[VolumeId, RestorePlan] = {}
        self._preparing: dict[str, asyncio.Task[None]] = {}
        self._renew_at_s: dict[str, float] = {}
        self._lock = asyncio.Lock()
        self._wakeup = Signal()

    async def begin(self, access: ObjectStoreAccess, spec: RestoreSpec) -> None:
        """Record the restore, unless it is already in progress. `run` does the rest."""
        archive = BackupStore(self._keyring.connect(access))
        holder = f"restore {self._rng.getrandbits(64):016x}"
        try:
            restore_plan = await self._plan(archive, spec, holder)
            async with self._lock:
                self._keyring.remember(access)
                self._wakeup.set()
                if not restore_rules.is_begun(await self._metadata.state(), spec):
                    await self._record(spec, holder, restore_plan)
        finally:
            await self._release_if_unused(archive, holder)

    async def _plan(self, archive: BackupStore, spec: RestoreSpec, holder: str) -> RestorePlan:
        await self._until_nodes_answer()
        index = await self._lock_backup(archive, holder)
        if spec.snapshot:
            return await plan_snapshot_restore(archive, index, spec.snapshot)
        return await plan_restore(archive, index, spec.time_us, round(1e6 * self._clock.now()))

    async def _lock_backup(self, archive: BackupStore, holder: str) -> BackupIndex:
        index = await acquire(archive, holder, self._clock.now())
        self._renew_at_s[holder] = self._clock.now() + RENEW_S
        return index

    async def _release_if_unused(self, archive: BackupStore, holder: str) -> None:
        if all(
            each.holder != holder for each in restore_rules.unfinished(await self._metadata.state()).values()
        ):
            self._renew_at_s.pop(holder, None)
            with suppress(VolumeError):  # the retention lock expires by itself
                await release(archive, holder)

    async def run(self) -> None:
        """Drive all incomplete restores until cancelled."""
        errors = ErrorLog("restore.round_failed", VolumeError)
        try:
            while True:
                busy = True
                with errors:
                    busy = await self._reconcile()
                await self._wakeup.wait(_ROUND_S if busy else None)
        finally:
            await cancel_and_wait(*self._preparing.values())

    async def _reconcile(self) -> bool:
        """Run one round. Returns False if no restore is in progress."""
        for name in [name for name, task in self._preparing.items() if task.done()]:
            self._preparing.pop(name).result()
        async with self._lock:
            state = await self._metadata.state()
            unfinished = restore_rules.unfinished(state)
            self._keyring.keep_only({each.request.url for each in unfinished.values()})
        reports = {node: seen.report for node, seen in self._node_poller.node_reports().items()}
        for id, restored in unfinished.items():
            name = restored.request.name
            if state.records[id].volume.is_restoring and name not in self._preparing:
                self._preparing[name] = asyncio.create_task(self._prepare(name))
            if restore_rules.is_complete(state, restored, reports):
                await self._complete(id, restored)
            else:
                access = self._keyring.access(restored.request.url)
                stuck = {node for node, it in reports.items() if any(s.remote_problem for s in it.troubled)}
                await gather_responses(
                    self._rpc_clients.set_keys(access, it.address) for it in state.nodes if it.id in stuck
                )
                if self._clock.now() >= self._renew_at_s.get(restored.holder, 0.0):
                    with suppress(VolumeError):  # storage nodes report errors of the object store
                        await self._lock_backup(BackupStore(self._keyring.open(access.url)), restored.holder)
        return bool(unfinished)

    async def _complete(self, id: VolumeId, restored: RestoreState) -> None:
        state = await self._metadata.change(restore_rules.update_restore, id, complete=True)
        self._restore_plans.pop(id, None)
        if not state.records[id].deleted:
            events.info("restore.complete", cluster=restored.request.name)
        await self._release_if_unused(BackupStore(self._keyring.open(restored.request.url)), restored.holder)

    async def _until_nodes_answer(self) -> None:
        while self._clock.monotonic() < self._started_s + _NODES_S:
            await self._node_poller.poll(_POLL_S)
            state = await self._metadata.state()
            if len(self._node_poller.answering()) >= max(state.copies, len(state.nodes)):
                return
            await self._clock.sleep(_POLL_S)

    async def _record(self, spec: RestoreSpec, holder: str, restore_plan: RestorePlan) -> None:
        fit, now_us = self._node_poller.fit() - self._node_poller.refusing(), int(1e6 * self._clock.now())
        encrypted = self._metadata.key is None and ARCHIVE_KEY in self._keyring.access(spec.url).keys
        state = await self._metadata.change(
            restore_rules.begin_restore, spec, holder, restore_plan, fit, now_us, encrypted=encrypted
        )
        self._restore_plans[state.volume(restoring(spec.name)).id] = restore_plan
        events.info("restore.begun", cluster=spec.name, url=spec.url, lsn=restore_plan.mark.lsn)

    async def _prepare(self, name: str) -> None:
        """Prepare the volume until the cluster exists, the restore has failed, or a user has deleted it."""
        attempts = 0
        while (state := await self._metadata.state()).has_volume(restoring(name)):
            volume = state.volume(restoring(name))
            try:
                if volume.id not in self._restore_plans:
                    await self._restart(volume)
                elif await self._create_segments(volume, self._restore_plans[volume.id]):
                    await self._create_cluster(name)
            except _FATAL_ERRORS as error:
                self._restore_plans.pop(volume.id, None)
                if (attempts := attempts + 1) >= _ATTEMPTS:
                    events.error("restore.failed", cluster=name, reason=str(error))
                    await self._metadata.change(restore_rules.fail_restore, name, str(error))
            except VolumeError as error:
                await self._record_problem(volume, str(error))

    async def _restart(self, volume: PlacedVolume) -> None:
        assert volume.restored is not None
        spec, holder = volume.restored.request, volume.restored.holder
        restore_plan = await self._plan(BackupStore(self._keyring.open(spec.url)), spec, holder)
        async with self._lock:
            if await self._still_exists(volume):
                await self._record(spec, holder, restore_plan)

    async def _still_exists(self, volume: PlacedVolume) -> bool:
        return any(each.id == volume.id for each in (await self._metadata.state()).volumes())

    async def _create_segments(self, volume: PlacedVolume, restore_plan: RestorePlan) -> bool:
        """Create the segments from the backup. Returns False if the volume was deleted in the meantime."""
        made: set[tuple[GroupId, NodeId]] = set()
        deadline_s = self._clock.monotonic() + _NODES_S
        while await self._still_exists(volume):
            on_nodes = (self._restore_on(node, volume, restore_plan, made) for node in volume.placement.load)
            answers = [each for of_node in await asyncio.gather(*on_nodes) for each in of_node]
            errors = [each for each in answers if isinstance(each, VolumeError)]
            votes = (
                sum(len(it.slots) for it in each.members if (each.id, it.node) in made)
                for each in volume.groups
            )
            if any(count < WRITE_QUORUM for count in votes):
                if final := next((each for each in errors if isinstance(each, _FATAL_ERRORS)), None):
                    raise final
            elif False not in answers and (not errors or self._clock.monotonic() > deadline_s):
                await self._metadata.change(restore_rules.record_created_segments, volume.id, made)
                return await self._still_exists(volume)
            await self._record_problem(volume, str(errors[0]) if errors else "")
        return False

    async def _restore_on(
        self, node: NodeId, volume: PlacedVolume, restore_plan: RestorePlan, made: set[tuple[GroupId, NodeId]]
    ) -> list[bool | VolumeError]:
        """Ask for the node's remaining segments, a few at a time, and add to `made`. Stop if the node is unreachable."""
        groups = [
            volume.groups[id] for id in sorted(volume.placement.by_node[node]) if (id, node) not in made
        ]
        answers: list[bool | VolumeError] = []
        for at in range(0, len(groups), _SEGMENTS_AT_ONCE):
            asked = [
                (g, it) for g in groups[at : at + _SEGMENTS_AT_ONCE] for it in g.members if it.node == node
            ]
            found = await asyncio.gather(*(self._restore_segment(volume, restore_plan, *it) for it in asked))
            made.update((g.id, node) for (g, _), it in zip(asked, found, strict=True) if it is True)
            answers += found
            if any(isinstance(each, PeerUnavailable) for each in found):
                break
        return answers

    async def _restore_segment(
        self, volume: PlacedVolume, restore_plan: RestorePlan, group: Group, member: SlotHolder
    ) -> bool | VolumeError:
        assert volume.restored is not None
        access = self._keyring.access(volume.restored.request.url)
        nodes = {node.id: node for node in (await self._metadata.state()).nodes}
        try:
            return await self._rpc_clients.restore_segment(volume, group, member, nodes, access, restore_plan)
        except VolumeError as error:
            return type(error)(f"{member.node}: {error}")

    async def _record_problem(self, volume: PlacedVolume, problem: str) -> None:
        await self._metadata.change(restore_rules.update_restore, volume.id, problem=problem)
        if problem:
            await self._clock.sleep(_ROUND_S * self._rng.uniform(0.5, 1.0))
