"""DescribeEvents for clusters, instances and snapshots. The control plane stores the events."""

import math
import time
from collections import Counter
from typing import Final

from api.arns import name_in
from api.control_client import ControlClient
from api.errors import invalid, invalid_combination
from api.rds.inventory import Inventory, read_inventory
from api.rds.protocol.listing import paged
from api.records import Fields
from cluster.event_subscriptions import SOURCES
from proto import clusters_pb2 as pb

_MINUTES: Final = 60


async def describe_events(control: ControlClient, given: Fields) -> Fields:
    if given.get("SourceIdentifier") and not given.get("SourceType"):
        raise invalid_combination("SourceIdentifier needs a SourceType, such as db-cluster")
    since_s, until_s = _span(given)
    inventory, found, seen = await read_inventory(control), [], Counter[float]()
    events = (await control.ask(pb.GetEventsRequest(since_s=since_s), pb.GetEventsReply)).event
    subjects = {each.subject for each in events}
    visible = {source: inventory.visible(kind, subjects) for source, (_, kind) in SOURCES.items()}
    for each in events:
        seen[each.time_s] += 1
        fields = _fields(inventory, each) | {"Order": f"{each.time_s:018.6f}-{seen[each.time_s]:04}"}
        if each.time_s <= until_s and each.subject in visible[each.kind] and _is_wanted(given, fields):
            found.append(fields)
    return paged(given, "Events", found, "Order")


def _span(given: Fields) -> tuple[float, float]:
    if given.get("Duration", 0) < 0:
        raise invalid("Duration is a number of minutes, and cannot be negative")
    length_s = 60 * given.get("Duration", _MINUTES)
    since_s = given.get("StartTime", given.get("EndTime", time.time()) - length_s)
    has_length = "StartTime" in given and "Duration" in given
    until_s = given.get("EndTime", since_s + length_s if has_length else math.inf)
    if until_s < since_s:
        raise invalid_combination("StartTime must not be after EndTime")
    return since_s, until_s


def _is_wanted(given: Fields, event: Fields) -> bool:
    return (
        given.get("SourceType", "") in ("", event["SourceType"])
        and name_in(given.get("SourceIdentifier", "")) in ("", name_in(event["SourceIdentifier"]))
        and (not given.get("EventCategories") or event["EventCategories"][0] in given["EventCategories"])
    )


def _fields(inventory: Inventory, event: pb.Event) -> Fields:
    source_type, kind = SOURCES[event.kind]
    return {
        "SourceIdentifier": inventory.identifier(event.subject, kind),
        "SourceType": source_type,
        "SourceArn": inventory.arn(kind, event.subject),
        "EventCategories": [event.category],
        "Message": event.message,
        "Date": event.time_s,
    }
