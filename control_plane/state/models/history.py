"""The budget for history, and what storage nodes report about the history that they keep. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from volume.ids import LSN_ZERO, Lsn, VolumeId

LAYERS_MAX: Final = 2000
"""With a budget, a segment keeps about this many layers. Its manifest, its start and its repair cost that much."""


@dataclass(frozen=True, slots=True)
class HistoryBudget:
    """How much of each disk the history of all volumes may take: a percentage, or else a size."""

    percent: int = 0
    size_bytes: int = 0

    def bytes_on(self, disk_bytes: int) -> int:
        return self.size_bytes or disk_bytes * self.percent // 100


DEFAULT_BUDGET: Final = HistoryBudget(percent=25)


class HistoryStep(NamedTuple):
    """A window that starts at `lsn` frees this much more than one that starts at the previous step."""

    lsn: Lsn
    size_bytes: int


class VolumeHistory(NamedTuple):
    """The history of one volume on a node, or on a disk."""

    size_bytes: int
    steps: Sequence[HistoryStep] = ()
    """In ascending order. They leave out what no window can free yet, such as pinned layers and deltas without an image."""
    few_layers_from: Lsn = LSN_ZERO
    """A window that starts here leaves no segment with too many layers."""
    own_bytes: int = 0
    """What deleting the volume frees."""
    uncompressed_bytes: int = 0
    """The part of its size that the nodes have yet to compress."""


class DiskHistory(NamedTuple):
    """The history on a disk, which several nodes may share."""

    size_bytes: int
    free_bytes: int
    volumes: Mapping[VolumeId, VolumeHistory]


class Limit(StrEnum):
    """What has shortened a volume's history."""

    BUDGET = "budget"
    LAYERS = "layers"
    DISK = "disk"
    """The disk was nearly full."""


class ActualWindow(NamedTuple):
    """The history of a volume, where it differs from what the retention window and the budget ask for."""

    since_s: float = 0.0
    """The start of a history that is shorter than the window, as Unix time."""
    limit: Limit | None = None
    """None if the window was extended, or if an earlier control plane has shortened the history."""
    needed_bytes: int = 0
    """An estimate of the budget with which this volume alone would reach its window."""
    waits_for_backup: bool = False
    """It exceeds the budget, because its backup has not uploaded it yet."""
