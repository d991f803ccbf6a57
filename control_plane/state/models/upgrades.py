"""The stored state of an engine upgrade. Pure.

    major:  PREPARING -> REHEARSING -> STOPPING -> UPGRADING -> STARTING -> DONE
    minor:  PREPARING -> RESTARTING -> DONE

Any step can lead to FAILED. Until STARTING the cluster keeps its volume, to which the upgrade writes nothing.
"""

from dataclasses import dataclass

from cluster.states import Step
from volume.ids import VolumeId


@dataclass(frozen=True, slots=True)
class Upgrade:
    """A cluster's running upgrade, or its last one."""

    cluster: str
    from_version: str
    """The release that the writer ran at the start."""
    to_version: str
    """A series or a release, as requested."""
    is_major: bool
    volume: VolumeId
    """The cluster's volume at the start."""
    lineage: VolumeId
    """The earliest volume that this one continues without a backtrack. Gateways identify a history by it."""
    number: int
    """The cluster's number, which distinguishes it from a later cluster of the same name."""
    started_s: float
    step: Step = Step.PREPARING
    dry_run: bool = False
    rehearses: bool = True
    changes_collation: bool = False
    """The new binaries have another ICU version, so indexes on text must be rebuilt afterwards."""
    warnings: tuple[str, ...] = ()
    """What will behave differently after the upgrade."""
    rehearsal: str = ""
    """The name of the rehearsal's clone."""
    rehearsal_s: float | None = None
    """How long that clone had no writer."""
    stopped_s: float | None = None
    """When the writer was told to stop."""
    epoch: int = 0
    """The epoch with which the writer's instance has fenced the volume before the current attempt."""
    attempts: int = 0
    new_volume: VolumeId | None = None
    switched_s: float | None = None
    """When the cluster switched to the new volume. Every earlier time belongs to the old version."""
    downtime_s: float | None = None
    """How long the cluster had no writer."""
    requested_before: str = ""
    """Minor upgrade only: the version that was requested before, to which a failure returns."""
    problem: str = ""
    """Why it has failed."""

    @property
    def is_running(self) -> bool:
        return self.step not in (Step.DONE, Step.FAILED)

    @property
    def is_offline(self) -> bool:
        """Whether the writer must not run its engine."""
        return self.step in (Step.STOPPING, Step.UPGRADING)
