"""All that the control plane must remember, as one value, and the questions that it answers. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from control_plane.decisions.kept_history import Moment
from control_plane.decisions.model import (
    Appointment,
    Backup,
    GroupMember,
    Instance,
    Node,
    Past,
    PlacedVolume,
    WriterGroup,
)
from control_plane.decisions.usage import MeterState
from volume.database import Database, EngineName
from volume.endpoint import Endpoint
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME, VolumeId
from volume.regions import NO_STANDING, Standing


@dataclass(frozen=True, slots=True)
class VolumeRecord:
    volume: PlacedVolume
    deleted: bool = False
    moments: tuple[Moment, ...] = ()
    """By LSN."""
    appointments: tuple[Appointment, ...] = ()
    """The newest first."""
    owner: int = 0
    histories_used: int = 0
    """These two are explained in Database."""
    history: int = 0
    """The highest history number that the engine has reported here. Only the engine knows what it means."""
    before: VolumeId | None = None
    """The cluster's previous volume, as long as its writer may still answer."""
    left: tuple[str, float] | None = None
    """The cluster that has left the volume in a backtrack, and when."""


@dataclass(frozen=True, slots=True)
class State:
    """Endpoints are ordered by address, everything else by id."""

    nodes: tuple[Node, ...] = ()
    instances: tuple[Instance, ...] = ()
    endpoints: tuple[Endpoint, ...] = ()
    records: Mapping[VolumeId, VolumeRecord] = field(default_factory=dict)
    backups: tuple[Backup, ...] = ()
    meter: MeterState = field(default_factory=MeterState)
    standing: Standing = NO_STANDING
    """Of the first cluster, among the regions of a global database."""
    writer_group: WriterGroup | None = None
    """Of the first cluster, if it has several writers."""

    def record(self, name: str) -> VolumeRecord:
        for each in self.records.values():
            if not each.deleted and each.volume.name == name:
                return each
        raise InvalidRequest(f"look for volume {name!r}: there is none of that name")

    def has_volume(self, name: str) -> bool:
        return any(each.volume.name == name for each in self.records.values())

    def volume(self, name: str) -> PlacedVolume:
        return self.record(name).volume

    def engine_of(self, cluster: str) -> EngineName:
        """The first cluster has instances before it has a volume."""
        if self.has_volume(cluster):
            return self.volume(cluster).engine
        return next((each.engine for each in self.instances if each.cluster == cluster), EngineName.POSTGRES)

    def has_group(self, cluster: str) -> bool:
        return cluster == MAIN_VOLUME and self.writer_group is not None

    def seated(self) -> tuple[GroupMember, ...]:
        """The members of the writer group that have a volume."""
        members = self.writer_group.members if self.writer_group else ()
        return tuple(each for each in members if self.has_volume(each.volume))

    def volume_names(self, cluster: str) -> list[str]:
        """The volumes that the cluster uses now."""
        return [each.volume for each in self.seated()] if self.has_group(cluster) else [cluster]

    def volumes(self) -> tuple[PlacedVolume, ...]:
        return tuple(each.volume for each in self.records.values() if not each.deleted)

    def deleted_volumes(self) -> tuple[PlacedVolume, ...]:
        """Every volume that was ever deleted: a node that was away may still hold segments of it."""
        return tuple(each.volume for each in self.records.values() if each.deleted)

    def moments(self, name: str) -> tuple[Moment, ...]:
        return self.record(name).moments

    def appointments(self, name: str) -> tuple[Appointment, ...]:
        return self.record(name).appointments

    def past(self) -> tuple[Past, ...]:
        """The volumes that clusters used before they were backtracked, by time."""
        found = (Past(each.volume.name, *each.left) for each in self.records.values() if each.left)
        return tuple(sorted(found, key=lambda each: each.until_s))

    def database(self, name: str) -> Database:
        record = earlier = self.record(name)
        before: list[str] = []
        while earlier.before and (earlier := self.records[earlier.before]).volume.name not in before:
            before.append(earlier.volume.name)
        standing = self.standing if name == MAIN_VOLUME else NO_STANDING
        return Database(record.volume.id, record.owner, record.histories_used, tuple(before), standing)
