"""Transfers a backup location to a cluster that was restored from it. Pure.

A takeover is one compare-and-swap of the index. The former owner compares the index's identity before each
change, and after each log chunk. So it can add at most one more chunk to its own last span, which is still valid
log, and it can neither index a base backup nor prune.
"""

import math
from dataclasses import replace
from typing import Final

from backup.contents import BackupIndex, ClusterProperties, LogPosition, Span
from backup.restore_plan import earliest_us
from volume.ids import VolumeId

FOREIGN_VOLUME: Final = VolumeId(0)
"""The volume of a former owner's spans. Their own ids could name unrelated volumes of the new owner."""

_DAY_S: Final = 86_400


def taken_over(
    index: BackupIndex,
    identity: str,
    cluster: str,
    volume: VolumeId,
    since_us: int,
    start: LogPosition,
    properties: ClusterProperties,
) -> BackupIndex:
    """Return the index of the new owner, whose log starts a new span after a gap.

    `since_us` must not be before the former owner's last commit, or the new span would hide its restore points.
    """
    earlier = [replace(each, volume=FOREIGN_VOLUME) for each in index.spans]
    span = Span(earlier[-1].number + 1, volume, since_us, start, properties)
    return replace(
        index,
        identity=identity,
        cluster=cluster,
        spans=(*earlier, span),
        snapshots_seen=(),
        generation=index.generation + 1,  # so that pruning deletes the former owner's unfinished uploads
    )


def period_that_keeps_all_s(index: BackupIndex, now_s: float) -> int:
    """Return a retention period, in whole days, that includes the backup's earliest restore point."""
    first_s = min(earliest_us(span) for span in index.spans if span.bases) / 1e6
    return math.ceil((now_s - first_s) / _DAY_S) * _DAY_S
