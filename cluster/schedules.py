"""Recurring jobs of a cluster. Each is an API record, which the control plane's scheduler runs. Pure."""

import json
from dataclasses import asdict, dataclass, fields
from enum import StrEnum
from typing import Final

from cluster.schedule_expressions import next_time_s
from volume.errors import InvalidRequest

SCHEDULE_PREFIX: Final = "schedule:"


class Job(StrEnum):
    """What a schedule runs."""

    SNAPSHOT = "snapshot"
    ROTATE_PASSWORD = "rotate-password"


@dataclass(frozen=True, slots=True)
class Schedule:
    """One recurring job. Its record belongs to the cluster, and is deleted with it."""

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
    texts = (schedule.name, schedule.job, schedule.expression, schedule.secret)
    has_times = all(
        isinstance(it, int | float) and 0 <= it < 2**37 for it in (schedule.next_s, schedule.keep_s)
    )
    if not has_times or not all(isinstance(each, str) for each in texts):
        raise InvalidRequest("the record is not a schedule")
    next_time_s(schedule.expression, schedule.next_s)
    return schedule
