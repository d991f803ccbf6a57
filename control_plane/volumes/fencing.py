"""Fences the writer of a volume that its cluster is about to leave, and finds the volume's last commit.

The control plane opens the volume as a new writer would, and grants no further epoch meanwhile. That hold exists only
in memory: if the control plane stops before the cluster has left, the old writer opens its volume again.
"""

from typing import Final

from control_plane.metadata.metadata import Metadata
from control_plane.state import rules
from control_plane.state.state import State
from control_plane.state.volumes.ways_back import FencedLog
from control_plane.volumes.layouts import volume_message
from runtime.clock import Clock
from runtime.rpc.transport import Transport
from volume.commit_stamps import wall_us
from volume.errors import StaleMembership
from volume.ids import VolumeId
from volume_client.control_client import layout_of
from volume_client.opening import recover_volume

_ATTEMPTS: Final = 3
"""A repair may change a group's members during an attempt."""


async def fence(
    metadata: Metadata, transport: Transport, clock: Clock, id: VolumeId, attempts: int = _ATTEMPTS
) -> FencedLog:
    """Return once no writer can add a commit to the volume. Raises QuorumLost or StaleMembership."""

    def grant_epoch(state: State) -> State:
        volume = state.live_record(id).volume
        return rules.grant_epoch(state, volume.name, volume.writer)

    state = await metadata.change(grant_epoch)
    layout = layout_of(volume_message(state, state.records[id].volume, b""))
    try:
        recovered, _, _ = await recover_volume(layout, transport, clock, stragglers_s=0.0)
    except StaleMembership:
        if attempts == 1:
            raise
        return await fence(metadata, transport, clock, id, attempts - 1)
    return FencedLog(layout.epoch, recovered.vdl, wall_us(recovered.newest_commit_us))
