"""The usage counts that an instance reports to the control plane's meter."""

from dataclasses import dataclass, fields
from typing import Final

WRITE_UNIT_BYTES: Final = 4096

SCALED: Final = "ACUs"
"""The size that the bill shows for an instance whose capacity scales with its load."""


@dataclass(frozen=True, slots=True)
class UsageCounts:
    """Totals since the instance's process has started. No count decreases while that process runs."""

    started_s: float = 0.0
    """The process's start, in Unix time. It distinguishes one process from the next."""
    age_s: float = 0.0
    """How long the process had run when it took these counts."""
    pages_read: int = 0
    """Pages read from storage nodes."""
    writes: int = 0
    """Each commit of the volume counts once for each WRITE_UNIT_BYTES of its log, rounded up."""
    log_bytes: int = 0
    region_bytes: int = 0
    """The amount of the engine's log that was received from another region."""
    transactions: int = 0
    cpu_s: float = 0.0
    """The CPU time of the instance and its engine."""
    acu_s: float = 0.0
    """The instance's capacity, integrated over time. It is counted only in a cluster with a maximum."""

    def since(self, earlier: "UsageCounts") -> "UsageCounts":
        """Return the increase since `earlier`. If that is from another process, return the totals."""
        if earlier.started_s != self.started_s:
            return self
        added = (max(0, getattr(self, each.name) - getattr(earlier, each.name)) for each in fields(self)[1:])
        return UsageCounts(self.started_s, *added)
