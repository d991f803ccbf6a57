"""Rules for schedules and their jobs. Pure."""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from cluster.scheduling.schedules import BACKUP_JOBS, SCHEDULE_PREFIX, Job, Schedule, parse_schedule
from cluster.security.secret_versions import with_password
from cluster.settings.parameters import new_admin
from control_plane.state.api_records import put_api_records
from control_plane.state.clusters.cluster_specs import set_parameters
from control_plane.state.clusters.local_regions import share_admin
from control_plane.state.models.core import ApiRecord
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from control_plane.state.volumes.backups import set_backup_schedule
from volume.errors import InvalidRequest, RecordChanged

_NAME_LENGTH_MAX: Final = 63


class StoredSchedule(NamedTuple):
    """A cluster's schedule, as it was read."""

    cluster: str
    schedule: Schedule
    record: ApiRecord | None = None
    """The API record that holds it. The schedules of a backup and of a refresh are in the cluster's spec instead."""


def schedules_in(state: State) -> Iterator[StoredSchedule]:
    for each in state.records.values():
        yield from (StoredSchedule(each.volume.name, it) for it in each.spec.schedules)
    for key, record in state.api_records.items():
        if key.startswith(SCHEDULE_PREFIX) and record.cluster:
            with suppress(InvalidRequest):  # an operator can store any record under SCHEDULE_PREFIX
                if (schedule := parse_schedule(record.json)).job not in (*BACKUP_JOBS, Job.REFRESH):
                    yield StoredSchedule(record.cluster, schedule, record)


def is_current(state: State, stored: StoredSchedule) -> bool:
    """Return whether the schedule is unchanged since it was read."""
    if stored.record:
        return state.api_records.get(stored.record.key) == stored.record
    return stored.schedule in state.spec(stored.cluster).schedules


def advanced(state: State, due: StoredSchedule, now_s: float, **result: Any) -> State:
    """Set the time of the next run, and the fields of the result.

    Raises RecordChanged if the schedule has changed since it was read.
    """
    if not is_current(state, due):
        raise RecordChanged(f"the schedule {due.schedule.name} of {due.cluster} has changed")
    result["next_s"] = due.schedule.next_after(now_s)
    if due.record:
        return put_api_records(
            state, [replace(due.record, json=json.dumps(json.loads(due.record.json) | result))]
        )
    if due.schedule.job == Job.REFRESH:
        return change_spec(state, due.cluster, refresh=replace(due.schedule, **result))
    return set_backup_schedule(state, due.cluster, due.schedule.job, replace(due.schedule, **result))


# Snapshots


def snapshot_name(state: State, due: StoredSchedule, now_s: float) -> str:
    """Return an unused name SCHEDULE.CLUSTER-YYYY-MM-DD-HH-MM. A long cluster name is truncated."""
    ending, number = f"-{datetime.fromtimestamp(now_s, UTC):%Y-%m-%d-%H-%M}", 1
    while True:
        suffix = ending if number == 1 else f"{ending}-{number}"
        name = f"{due.schedule.name}.{due.cluster}"[: _NAME_LENGTH_MAX - len(suffix)] + suffix
        if not state.has_volume(name):
            return name
        number += 1


def with_expiry(state: State, snapshot: str, keep_s: int) -> State:
    """Let the snapshot expire. The cluster controller then deletes it, even if its cluster is gone."""
    return change_spec(state, snapshot, expires_s=state.spec(snapshot).created_s + keep_s)


def with_retention(state: State) -> State:
    """Apply each schedule's present retention period to the snapshots that it has taken."""
    periods = {
        (each.schedule.name, each.cluster): each.schedule.keep_s
        for each in schedules_in(state)
        if each.schedule.job == Job.SNAPSHOT and not state.spec(each.cluster).expires_s
    }
    for name, record in state.named().items():
        if record.spec.expires_s and not record.spec.deleting and not state.is_cluster(name):
            keep_s = periods.get((name.partition(".")[0], state.source_of(name)))
            if keep_s and record.spec.expires_s != record.spec.created_s + keep_s:
                state = with_expiry(state, name, keep_s)
    return state


# Password rotation


class NewPassword(NamedTuple):
    """The random values for one rotation."""

    password: str
    salt: bytes
    version_id: str


def rotated(state: State, due: StoredSchedule, new: NewPassword, now_s: float) -> State:
    """Change the master password and its secret together. Without that secret, the schedule is deleted."""
    assert due.record is not None
    secret, options = state.api_records.get(due.schedule.secret), state.spec(due.cluster).options
    if secret is None or secret.cluster != due.cluster or options.admin is None:
        return put_api_records(state, [replace(due.record, json="")])
    if state.region_state(due.cluster).follows:
        raise InvalidRequest(f"cannot rotate the password of {due.cluster} while it is a secondary region")
    user, database = options.admin.user, options.admin.database
    try:
        fields = with_password(json.loads(secret.json), new.version_id, user, new.password, now_s)
    except (ValueError, LookupError, TypeError, AttributeError):
        raise InvalidRequest(f"cannot rotate the password of {due.cluster}: its secret is corrupt") from None
    fields["NextRotationDate"] = due.schedule.next_after(now_s)
    admin = new_admin(state.engine_of(due.cluster), user, database, new.password, new.salt)
    state = share_admin(set_parameters(state, due.cluster, replace(options, admin=admin)), due.cluster)
    return advanced(put_api_records(state, [replace(secret, json=json.dumps(fields))]), due, now_s)
