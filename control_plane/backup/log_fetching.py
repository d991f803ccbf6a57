"""Fetches the log for one log chunk from the storage nodes."""

from contextlib import suppress
from heapq import heappop, heappush

from backup.chunk_builder import ChunkBuilder
from backup.contents import LogPosition
from control_plane.backup.nodes import BackupNodes, SourceSegment
from volume.errors import CorruptRecord, LsnCollected, NotYetComplete, VolumeError
from volume.ids import LSN_ZERO, Lsn, VolumeId
from volume.limits import GOSSIP_REPLY_BYTES_MAX
from volume.timeline import Timeline


async def known_end(nodes: BackupNodes, volume: VolumeId, start: LogPosition) -> tuple[Lsn, Lsn, Timeline]:
    """The highest VDL that a segment knows, the highest SCL, and the newest timeline.

    Log above the VDL may still be annulled.
    """
    active = await nodes.source_segments(volume, await nodes.active_groups(volume, start))
    found = [each for group in active.values() for each in group]
    timeline = max([start.timeline, *(each.timeline for each in found)], key=lambda each: each.epoch)
    vdl = max((each.known_vdl for each in found), default=LSN_ZERO)
    return vdl, max((each.scl for each in found), default=LSN_ZERO), timeline


async def is_collected(nodes: BackupNodes, volume: VolumeId, mark: LogPosition) -> bool:
    """Has a node deleted log above the mark? Then a search for its commit may find an older one that a pin has kept."""
    try:
        active = await nodes.source_segments(volume, await nodes.active_groups(volume, mark))
        for group, source_segments in active.items():
            for each in source_segments:
                with suppress(NotYetComplete):  # it is still copying its history
                    await nodes.frames_after(each, mark.end_of(group))
                    break
    except LsnCollected:
        return True
    return False


async def fetch_chunk(
    nodes: BackupNodes, volume: VolumeId, start: LogPosition, vdl: Lsn, timeline: Timeline, chunk_bytes: int
) -> bytes:
    """Build the log chunk from `start` to the VDL, or about `chunk_bytes` of it.

    Raises LsnCollected or CorruptRecord if the reachable nodes do not have this log.
    """
    if not timeline.counts(start.lsn):
        raise LsnCollected(f"the volume has lost lsn {start.lsn}")
    # The segments are queried after the VDL is known, so one of any three has the group's log up to there.
    active = await nodes.source_segments(volume, await nodes.active_groups(volume, start))
    groups = {id: [it for it in found if it.timeline.epoch >= timeline.epoch] for id, found in active.items()}
    goals = {id: min(vdl, max((it.scl for it in found), default=LSN_ZERO)) for id, found in groups.items()}
    builder, count = ChunkBuilder(start, timeline), await nodes.count_groups(volume)
    lacking = sorted((builder.reached(id), id) for id, goal in goals.items() if builder.reached(id) < goal)
    while lacking:
        reached, last = heappop(lacking)
        ahead_bytes = len(lacking) * min(chunk_bytes, GOSSIP_REPLY_BYTES_MAX)
        if builder.size_bytes - ahead_bytes >= chunk_bytes and reached > start.lsn:
            return builder.seal(reached, count)
        await _fetch_more(nodes, builder, last, groups[last])
        if builder.reached(last) < goals[last]:
            heappush(lacking, (builder.reached(last), last))
    return builder.seal(vdl, count)


async def _fetch_more(
    nodes: BackupNodes, builder: ChunkBuilder, group: int, source_segments: list[SourceSegment]
) -> None:
    """Fetch more of a group's log. A node that fails is removed from `source_segments`.

    Nodes that still have the log in memory are preferred, because the others must decode a layer.
    """
    lsn = builder.reached(group)
    errors: list[VolumeError] = []
    for each in sorted(
        (each for each in source_segments if each.scl > lsn), key=lambda each: each.flushed_lsn > lsn
    ):
        try:
            if builder.add(group, await nodes.frames_after(each, lsn)):
                return
            errors.append(CorruptRecord(f"the log of pg{group} does not continue after lsn {lsn}"))
        except VolumeError as error:
            errors.append(error)
        source_segments.remove(each)
    passing = [error for error in errors if not isinstance(error, LsnCollected | CorruptRecord)]
    raise next(iter(passing + errors), NotYetComplete(f"no node sends the log of pg{group} after lsn {lsn}"))
