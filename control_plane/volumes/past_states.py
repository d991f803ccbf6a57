"""Turns a point in time of a cluster into a commit of one of its volumes. Every command and API does that here.

A result needs proof that storage has the log, without a gap, from that commit to the time. Otherwise the error names
the nearest times that work. backup/restore_plan.py does the same for a backup.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from control_plane.metadata.metadata import Metadata
from control_plane.state.clusters.multi_writer import volume_in_use
from control_plane.state.models.core import PlacedVolume
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.fork_points import ANY_TIME, Bound, LogEnd, RestorePoint, volume_at
from control_plane.state.volumes.history_starts import check_readable
from control_plane.state.volumes.irregular_groups import Reports
from control_plane.state.volumes.ways_back import restorable_times, used_after_s
from control_plane.volumes.restore_points import RestorePointFinder
from runtime.clock import Clock
from runtime.time_search import utc_text
from volume.commit_stamps import JUMP_S, period_of
from volume.errors import InvalidRequest, LsnCollected


class PastState(NamedTuple):
    """A commit of a volume, and the end of that volume's log."""

    volume: PlacedVolume
    restore_point: RestorePoint
    end: LogEnd


class PastStates:
    """The lookup of clusters' earlier states."""

    def __init__(
        self, metadata: Metadata, points: RestorePointFinder, reports: Callable[[], Reports], clock: Clock
    ) -> None:
        self._metadata = metadata
        self._points = points
        self._reports = reports
        self._clock = clock

    async def at(self, cluster: str, bound: Bound) -> PastState:
        """Return what the cluster's clients saw at the bound's time.

        Raises LsnCollected, QuorumLost, VolumeBusy or InvalidRequest.
        """
        state, time_s = await self._metadata.state(), bound.time_us / 1e6
        if 0 < (ahead_s := time_s - self._clock.now()) <= JUMP_S:  # the caller's clock is a little ahead
            await self._clock.sleep(ahead_s)
        name = volume_in_use(state, time_s) if state.is_multi_writer(cluster) else cluster
        try:
            found = await self._find(state, name, bound)
        except LsnCollected as error:
            raise LsnCollected(await self._nearest_times(cluster, name, time_s) or str(error)) from None
        check_readable(state, found.volume, found.restore_point.point.lsn)
        is_newest = found.restore_point.point.lsn >= found.end.lsn
        if ahead_s > JUMP_S and is_newest and found.restore_point.time_us != bound.time_us:
            raise InvalidRequest(f"{utc_text(bound.time_us)} is in the future")
        return found

    async def _find(self, state: State, name: str, bound: Bound) -> PastState:
        time_s = bound.time_us / 1e6
        used = state.record(volume_at(name, time_s, state.retired_volumes()))
        if used.left and used.last_lsn and time_s == used.left[1] and bound.lsn >= used.last_lsn:
            return await self._last_commit_of(used)
        if used.left and time_s < used.left[1] - JUMP_S:
            # The backtrack may have been dated by a clock that was ahead. Then a later volume has its own
            # commits by that time.
            names = [name, *reversed(state.earlier_volumes(name))]
            for later in map(state.record, names[: names.index(used.volume.name)]):
                with suppress(LsnCollected, InvalidRequest):
                    found = await self._find_in(later, bound)
                    if period_of(found.restore_point.commit_us) and not _is_inherited(found):
                        return found
        found = await self._find_in(used, bound)
        if _is_inherited(found) and time_s <= used_after_s(state, used):
            raise LsnCollected(f"{name} has left the volume that it used then, and that volume is deleted")
        return found

    async def _last_commit_of(self, record: VolumeRecord) -> PastState:
        found = PastState(
            record.volume, *await self._points.find(record.volume, Bound(record.last_lsn, ANY_TIME))
        )
        if found.restore_point.point.lsn != record.last_lsn:
            raise LsnCollected(f"storage has lost the last commit of {record.volume.name}")
        return found

    async def _find_in(self, record: VolumeRecord, bound: Bound) -> PastState:
        until_s = min(self._clock.now(), record.left[1] if record.left else math.inf)
        return PastState(record.volume, *await self._points.find(record.volume, bound, round(1e6 * until_s)))

    async def _nearest_times(self, cluster: str, name: str, time_s: float) -> str:
        """Describe the restorable times around one that is not; empty if none is known."""
        state = await self._metadata.state()
        times_s = restorable_times(state, self._reports(), name, math.floor(1000 * self._clock.now()) / 1000)
        if not (later := [each for each in times_s if each > time_s]):
            return ""
        ends_s = [
            it.until_s for it in state.retired_volumes() if it.cluster == name and it.until_s in times_s
        ]
        if earlier := [each for each in ends_s if each < time_s]:
            return (
                f"the history of {cluster} has a gap at that time; the nearest restorable times are"
                f" {_quoted(max(earlier))} and {_quoted(min(later))}"
            )
        return f"the earliest restorable time of {cluster} is {_quoted(min(later))}"


def _is_inherited(found: PastState) -> bool:
    """Is it a commit that the volume has from its source?"""
    return found.volume.origin is not None and found.restore_point.point.lsn <= found.volume.origin.lsn


def _quoted(time_s: float) -> str:
    return f"'{utc_text(round(1e6 * time_s))}'"
