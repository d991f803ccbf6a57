"""Clones a cluster from its backup, at a time for which the storage nodes have no history any more.

The volume is restored under the temporary name of a fork, and then becomes a cluster as a fork does. So the clone
appears with all its requested settings or not at all, and a new leader deletes an interrupted one.
"""

import math
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final

from cluster.volume_names import creating, restoring
from control_plane.backup.controller import BackupController
from control_plane.backup.restore_controller import RestoreController
from control_plane.backup.restore_rpc import restore_status
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.operations import ClusterStartOptions, start_cluster
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.state import rules
from control_plane.state.clusters.networks import inherit_networks
from control_plane.state.models.core import RestoreSpec, RestoreState
from control_plane.state.state import Rule, State
from control_plane.state.volumes.backups import LAST_LOG_S, backup_of
from runtime.loops import NO_DEADLINE_S, poll_until
from volume.errors import InvalidRequest, LsnCollected, NotRestorable, VolumeError

_POLL_S: Final = 0.1


class BackupClones:
    """The creation of clones from backups."""

    def __init__(
        self,
        metadata: Metadata,
        clusters: Clusters,
        machines: MachineRegistry,
        backups: BackupController,
        restores: RestoreController,
    ) -> None:
        self._metadata = metadata
        self._clusters = clusters
        self._machines = machines
        self._backups = backups
        self._restores = restores
        self._pending: dict[str, Rule] = {}
        """By name: the rule that completes a clone whose volume is being restored."""

    @property
    def pending(self) -> Collection[str]:
        return self._pending.keys()

    def since_s(self, state: State, source: str) -> int:
        """Return the earliest whole second at which the source can be cloned from its backup; 0 if it cannot."""
        uploader = self._backups.uploaders.get(source)
        if uploader is None or state.record(source).history_start:
            return 0
        return math.ceil(uploader.earliest_us / 1e6)

    async def create(
        self, source: str, name: str, time_us: int, start: ClusterStartOptions
    ) -> tuple[RestoreState, str]:
        """Return the restore point and the instance's name. Raises LsnCollected, NotRestorable, InvalidRequest."""
        state, action = await self._metadata.state(), f"cannot copy {source}"
        self._check(state, source, time_us)
        access = self._backups.restore_access(source)
        with suppress(VolumeError):  # the restore then refuses a time that the backup does not reach
            await self._backups.upload_all(source, LAST_LOG_S, is_restorable=False)
        finish = partial(_as_clone, name, source, state.record(source).number, start.finish)
        async with self._clusters.creating(name, action) as fork:
            await self._restores.begin(access, RestoreSpec(fork, access.url, time_us))

            async def has_ended() -> bool:
                return not (await self._metadata.state()).has_volume(restoring(fork))

            self._pending[name] = finish
            try:
                while not await poll_until(has_ended, _POLL_S, NO_DEADLINE_S):
                    pass  # `status` shows what the restore waits for
                if not (state := await self._metadata.state()).has_volume(fork):
                    failed = restore_status(state, fork, ())
                    raise NotRestorable(f"{action}: {failed.problem if failed else f'{name} was deleted'}")
                instance = await start_cluster(
                    self._metadata, self._machines, name, fork, start._replace(finish=finish)
                )
            finally:
                del self._pending[name]
            restored = state.volume(fork).restored
            assert restored is not None
            return restored, instance

    def _check(self, state: State, source: str, time_us: int) -> None:
        if not ((backup := backup_of(state, source)) and backup.on):
            raise LsnCollected(f"{source} has no backup")
        if state.record(source).history_start:
            raise InvalidRequest(
                f"cannot copy {source} from its backup, which may have data from before the script of"
                " `--prepare`. Choose a later time, or let an administrator run `sixfold restore --from`"
            )
        if time_us <= 1e6 * (self.since_s(state, source) - 1):
            raise LsnCollected(f"the backup of {source} does not go back that far")

    def with_pending(self, state: State) -> State:
        """Return a state for display, in which the clones that are being restored are clusters without instances."""
        for name, finish in self._pending.items():
            volume = creating(name) if state.has_volume(creating(name)) else restoring(creating(name))
            with suppress(VolumeError):  # `create` reports it
                state = finish(rules.begin_cluster(state, volume, name, None, ()))
        return state


def _as_clone(name: str, source: str, number: int, finish: Rule, state: State) -> State:
    """Give a restored cluster what a fork inherits from its source, and then apply `finish`."""
    if not state.has_volume(source) or state.record(source).number != number:
        raise InvalidRequest(f"cannot copy {source}: it was deleted or renamed meanwhile")
    restored, options = state.volume(name).restored, state.spec(source).options
    assert restored is not None
    state = rules.change_spec(
        state, name, source_number=number, moment_s=restored.time_us / 1e6, options=options
    )
    return finish(inherit_networks(rules.set_window(state, name, state.volume(source).window_s), name))
