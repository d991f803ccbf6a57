"""What an instance counts for the control plane's meter."""

from dataclasses import dataclass, fields
from typing import Final

WRITE_UNIT_BYTES: Final = 4096

SCALED: Final = "ACUs"
"""On the bill: the size of an instance whose capacity follows its load."""


@dataclass(frozen=True, slots=True)
class UsageCounts:
    """Since the instance's process has started. No count falls while that process lives."""

    started_s: float = 0.0
    """Since 1970. It tells one process from the next."""
    age_s: float = 0.0
    """How long the process had lived when it took these counts."""
    pages_read: int = 0
    """From storage nodes."""
    writes: int = 0
    """Each commit of the volume counts once for each WRITE_UNIT_BYTES of its log, rounded up."""
    log_bytes: int = 0
    region_bytes: int = 0
    """The engine's log that has come from another region."""
    transactions: int = 0
    cpu_s: float = 0.0
    """Of the instance and its engine."""
    acu_s: float = 0.0
    """Its capacity, multiplied by the time for which it held. Only a cluster with a maximum has one."""

    def since(self, earlier: "UsageCounts") -> "UsageCounts":
        """What has been added. If `earlier` is of another process, that is everything."""
        if earlier.started_s != self.started_s:
            return self
        added = (max(0, getattr(self, each.name) - getattr(earlier, each.name)) for each in fields(self)[1:])
        return UsageCounts(self.started_s, *added)
