"""The lease check: asks storage nodes whether a writer that does not respond to the control plane still runs.

Such a writer may be healthy: its machine is busy, or only its link to the control plane is broken. It serves
clients while it has a lease, for which four of the six segments of group 0 must have received a recent
heartbeat (volume_client/writing/lease.py). So a writer counts as lost when three of them no longer see it
connected with a lease. If its process exits, its connections close, and the nodes notice at once. If its
machine loses power, no connection closes; the writer is then *overdue* for the last two seconds of its lease.
"""

from enum import Enum, auto
from typing import Final

from control_plane.metadata.metadata import Metadata
from control_plane.probes.fan_out import gather_responses
from control_plane.probes.rpc_clients import RpcClients
from volume.quorum import READ_QUORUM

_ANSWER_S_MAX: Final = 1.0


class LeaseStatus(Enum):
    """The result of a lease check: the writer is alive, overdue, or lost."""

    ALIVE = auto()
    OVERDUE = auto()
    LOST = auto()


async def check_writer_lease(
    writer: str, name: str, metadata: Metadata, rpc_clients: RpcClients
) -> LeaseStatus:
    """Check whether this instance could be writing the named volume now."""
    volume = (await metadata.state()).volume(name)
    if volume.writer != writer or not volume.groups:
        return LeaseStatus.LOST  # it has not opened the volume yet
    addresses = {node.id: node.address for node in (await metadata.state()).nodes}
    group = volume.groups[0]
    answers = await gather_responses(
        rpc_clients.node_status(addresses[member.node], _ANSWER_S_MAX) for member in group.voters
    )
    held = {it: report.volume(volume.id) for it, report in zip(group.voters, answers, strict=True) if report}
    seen = {member: each for member, each in held.items() if group.id in each.segments}
    if group.votes(lambda it: it in seen and not seen[it].hears_writer) >= READ_QUORUM:
        return LeaseStatus.LOST
    is_overdue = group.votes(lambda it: it in seen and seen[it].writer_is_overdue) >= READ_QUORUM
    return LeaseStatus.OVERDUE if is_overdue else LeaseStatus.ALIVE
