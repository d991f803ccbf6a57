"""Connects the local cache to its volume or read snapshot, and finds the pages that changed while it was not in use."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from volume.errors import VolumeError
from volume.ids import GroupId, Lsn, PageNumber, page_base
from volume.read_point import ReadPoint
from volume_client.control_client import VolumeLayout
from volume_client.local.index import CacheStamp
from volume_client.reading.read_plan import ReadCandidate
from volume_client.segment_calls import SegmentCalls


@dataclass(frozen=True, slots=True)
class CacheSource:
    """The volume or read snapshot whose pages the local cache holds."""

    layout: VolumeLayout
    calls: SegmentCalls
    point: Callable[[], ReadPoint]
    """Returns the read point at which pages are currently read from storage."""
    candidates: Callable[[GroupId], Sequence[ReadCandidate]]

    def stamp(self) -> CacheStamp:
        return CacheStamp(self.layout.volume, self.layout.first_opened_us, self.point().lsn)

    async def changed_since(self, stamp: CacheStamp) -> set[PageNumber] | None:
        """Return a superset of the pages that have changed since the stamp, or None if any page may have changed."""
        if not stamp.may_precede(self.stamp()):
            return None
        point = self.point()
        answers = await asyncio.gather(*(self._ask(group, stamp.lsn, point) for group in point.group_ends))
        return None if None in answers else set().union(*filter(None, answers))

    async def _ask(self, group: GroupId, since: Lsn, point: ReadPoint) -> list[PageNumber] | None:
        base = page_base(group, self.layout.pages_per_group)
        for each in sorted(self.candidates(group), key=lambda each: (not each.connected, -each.scl)):
            with suppress(VolumeError):  # the node is down or behind, lacks the log, or runs an older release
                changed = await self.calls.changed_pages(each.member.address, group, since, point)
                return [PageNumber(base + page) for page in changed]
        return None
