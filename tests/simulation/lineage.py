"""The model of failovers.py: every valid state of a database that is an append-only list with backtracks.

The model records on which volume each number was appended, what its client was told, and where each fork
starts. Every list that an instance returns must be a prefix of one volume's history.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from volume.ids import LSN_ZERO, Lsn, VolumeId


@dataclass(slots=True)
class Append:
    """One append, with the bounds of its commit's LSN."""

    volume: VolumeId
    above: Lsn
    """Its commit has a higher LSN."""
    up_to: Lsn | None = None
    """If it was acknowledged: the upper bound of its commit's LSN."""


@dataclass(slots=True)
class VolumeHistory:
    """The history of one volume."""

    source: "VolumeHistory | None" = None
    lsn: Lsn = LSN_ZERO
    """The LSN at which the source was forked."""
    longest: list[int] = field(default_factory=list)
    """The longest list that any client has read from it."""
    acknowledged: dict[int, Lsn] = field(default_factory=dict)
    is_left: bool = False
    """Whether a writer has served clients from a fork that replaced this volume."""

    def owed(self) -> dict[int, Lsn]:
        """The numbers that a writer of the volume must have, each with the LSN up to which it was committed."""
        inherited = self.source.owed() if self.source is not None else {}
        return {value: lsn for value, lsn in inherited.items() if lsn <= self.lsn} | self.acknowledged

    def leave_sources(self) -> None:
        source = self.source
        while source is not None:
            source.is_left = True
            source = source.source


class Lineage:
    """The histories of all volumes of the cluster."""

    def __init__(self) -> None:
        self.appends: dict[int, Append] = {}
        self.pasts: dict[VolumeId, VolumeHistory] = {}

    def verify(self, seen: Sequence[int]) -> None:
        """Raise AssertionError if no volume has ever had this history."""
        if not seen:
            return
        volume = self.appends[seen[-1]].volume
        past = self.pasts[volume]
        for mine, known in zip(seen, past.longest, strict=False):
            assert mine == known, f"a wrong history: {mine} instead of {known} on volume {volume}"
        if len(seen) > len(past.longest):
            self._check_origin(volume, past, [each for each in seen if self.appends[each].volume != volume])
            past.longest = list(seen)

    def _check_origin(self, volume: VolumeId, past: VolumeHistory, inherited: list[int]) -> None:
        late = [each for each in inherited if self.appends[each].above >= past.lsn]
        assert not late, f"volume {volume} begins at lsn {past.lsn}, and has {late[:3]}, committed later"
        self.verify(inherited)

    def check_writer(self, volume: VolumeId, seen: Sequence[int]) -> None:
        """Check that the volume's writer has all acknowledged appends, and none that its source got after the
        fork.
        """
        past = self.pasts[volume]
        lost = past.owed().keys() - set(seen)
        assert not lost, f"acknowledged on volume {volume} but missing: {sorted(lost)[:5]}"
        self._check_origin(volume, past, [each for each in seen if self.appends[each].volume != volume])
        self.verify(seen)
