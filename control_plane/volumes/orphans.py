"""Makes storage nodes drop the segments of deleted volumes. deletion_rules.py finds those."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence

from control_plane.probes.rpc_clients import RpcClients
from control_plane.probes.segment_batches import SegmentBatches
from control_plane.state.models.core import Group, Node, NodeId
from control_plane.volumes.deletion_rules import OrphanSegment
from runtime.logs import get_logger
from volume.errors import VolumeError
from volume.ids import VolumeId

events = get_logger("control.volumes")


async def drop_orphans(
    clients: RpcClients, nodes: Iterable[Node], orphans: Iterable[OrphanSegment], at_once: int
) -> None:
    """Send about `at_once` requests. Newer volumes come first, so that no deleted fork is materialized for its source."""
    held = defaultdict[tuple[VolumeId, NodeId], list[OrphanSegment]](list)
    for each in orphans:
        held[each.volume, each.node].append(each)
    chosen, by_id = sorted(held, reverse=True)[:at_once], {node.id: node for node in nodes}
    await asyncio.gather(*(_drop(clients, by_id[node], held[volume, node]) for volume, node in chosen))


async def _drop(clients: RpcClients, node: Node, segments: Sequence[OrphanSegment]) -> None:
    volume = segments[0].volume
    try:
        if len(segments) > 1:
            await SegmentBatches(clients, volume, node).drop_volume()
        else:
            await clients.drop_segment(
                volume, Group(segments[0].group, segments[0].drop_epoch, ()), node.address
            )
    except VolumeError as error:
        events.info("segment.not_dropped", node=node.id, volume=volume, reason=str(error))
