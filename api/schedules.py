"""Reads and changes the API records of a cluster's recurring jobs (cluster/scheduling/schedules.py)."""

from dataclasses import asdict

from api.control_client import ControlClient
from api.records import ApiRecord, get_records
from cluster.scheduling.schedules import Schedule, schedule_key


def new_schedule_record(cluster: str, name: str) -> ApiRecord:
    return ApiRecord(schedule_key(cluster, name), cluster=cluster)


async def schedule_record(control: ControlClient, cluster: str, name: str) -> ApiRecord:
    """Return the schedule's record, which is empty if the cluster has no schedule of this name."""
    new = new_schedule_record(cluster, name)
    return (await get_records(control, new.key)).get(new.key, new)


def with_schedule(record: ApiRecord, schedule: Schedule) -> ApiRecord:
    return record.with_fields(asdict(schedule))
