"""Recurring jobs of a cluster, which the control plane's scheduler runs. The API's schedules are API records. Pure."""

import json
from dataclasses import asdict, dataclass, fields
from enum import StrEnum
from typing import Final, NamedTuple

from cluster.scheduling.expressions import next_time_s
from volume.errors import InvalidRequest

SCHEDULE_PREFIX: Final = "schedule:"
SNAPSHOTS_KEPT_MAX: Final = 366


class Job(StrEnum):
    """What a schedule runs."""

    SNAPSHOT = "snapshot"
    ROTATE_PASSWORD = "rotate-password"
    BACKUP_SNAPSHOT = "backup-snapshot"
    BACKUP_VERIFY = "backup-verify"
    REFRESH = "refresh"
    """Resets a clone. Its schedule is in the spec, and only administrators may change it."""


BACKUP_JOBS: Final = (Job.BACKUP_SNAPSHOT, Job.BACKUP_VERIFY)
"""A cluster has at most one schedule for each, in its spec. Only administrators may change them."""


class SnapshotRetention(NamedTuple):
    """For how many days, weeks and months a backup keeps the last scheduled snapshot."""

    daily: int
    weekly: int
    monthly: int


@dataclass(frozen=True, slots=True)
class Schedule:
    """One recurring job. It belongs to the cluster, and is deleted with it."""

    name: str
    """Unique in the cluster. The names of its snapshots begin with it."""
    job: str
    """A Job. A scheduler leaves the jobs of later releases alone."""
    expression: str
    next_s: float
    """When it is due. However many runs were missed, one run replaces them."""
    keep_s: int = 0
    """For snapshots: their retention period."""
    secret: str = ""
    """For a rotation: the key of the secret's record."""
    daily: int = 0
    weekly: int = 0
    monthly: int = 0
    """For snapshots in a backup: their SnapshotRetention."""
    ran_s: float = 0.0
    location: str = ""
    """For a backup's job: when it last ran, and on which backup location."""
    problems: int = 0
    first_problem: str = ""
    """For a verification: its last result."""

    @property
    def retention(self) -> SnapshotRetention:
        return SnapshotRetention(self.daily, self.weekly, self.monthly)

    def next_after(self, time_s: float) -> float:
        """Return when the job is due again after a run at this time."""
        return next_time_s(self.expression, time_s, from_midnight=self.job == Job.ROTATE_PASSWORD)

    def to_json(self) -> str:
        return json.dumps(asdict(self))


def schedule_key(cluster: str, name: str) -> str:
    return f"{SCHEDULE_PREFIX}{cluster}:{name}"


def parse_schedule(text: str) -> Schedule:
    """Parse a record, and ignore the fields of later releases. Raises InvalidRequest."""
    try:
        given = json.loads(text)
        known = {each.name: given[each.name] for each in fields(Schedule) if each.name in given}
        schedule = Schedule(**known)
    except (ValueError, TypeError, RecursionError):
        raise InvalidRequest("the record is not a schedule") from None
    check_schedule(schedule)
    return schedule


def check_schedule(schedule: Schedule) -> None:
    """Raise InvalidRequest if a field has the wrong type or is out of range."""
    texts: tuple[object, ...] = (schedule.name, schedule.job, schedule.expression, schedule.secret)
    texts += (schedule.location, schedule.first_problem)
    times, counts = (
        (schedule.next_s, schedule.keep_s, schedule.ran_s),
        (*schedule.retention, schedule.problems),
    )
    has_times = all(isinstance(it, int | float) and 0 <= it < 2**37 for it in times)
    has_counts = all(type(it) is int and 0 <= it < 2**32 for it in counts)
    if not has_times or not has_counts or not all(isinstance(each, str) for each in texts):
        raise InvalidRequest("a field of the schedule has the wrong type or is out of range")
    next_time_s(schedule.expression, schedule.next_s)
