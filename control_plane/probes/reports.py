"""What storage nodes and instances have reported to the control plane. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from control_plane.state.models.core import NodeId
from volume.ids import Epoch, Lsn

Report = TypeVar("Report")


@dataclass(frozen=True, slots=True)
class AgedReport(Generic[Report]):
    """The last response of a process, with its age."""

    report: Report
    ago_s: float


def without_ages(reports: Mapping[NodeId, AgedReport[Report]]) -> dict[NodeId, Report]:
    return {node: seen.report for node, seen in reports.items()}


@dataclass(frozen=True, slots=True)
class MembershipAck:
    """A segment's state at the time when it learned a membership epoch."""

    scl: Lsn
    timeline_epoch: Epoch
    promised: Epoch
    lacks_history: bool = False


RESTART_S: Final = 60.0
"""An instance that restarts within this time does not count as stopped. Older reports are ignored."""
