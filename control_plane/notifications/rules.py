"""Decides which events a subscription gets, and writes them as Aurora's notifications. Pure."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

from cluster.event_subscriptions import PUBLISHED_CATEGORIES, SOURCES
from control_plane.state.models.core import Event
from control_plane.state.state import State
from control_plane.state.subscriptions import AUTOMATED, KEY_START, Subscription, subject_fields

_IN_AURORA: Final = {
    "The cluster was created": (170, "creation"),
    "The cluster was deleted": (171, "deletion"),
    "The cluster was renamed": (172, "notification"),
    "The cluster was stopped": (150, "notification"),
    "The cluster was started": (151, "notification"),
    "Started a failover within": (72, "failover"),
    "Started a failover to": (73, "failover"),
    "Completed the failover": (71, "failover"),
    "Started a global switchover": (181, "global-failover"),
    "The old primary": (182, "global-failover"),
    "The new primary": (184, "global-failover"),
    "Completed the global switchover": (185, "global-failover"),
    "The global switchover has failed": (187, "global-failover"),
    "Completed the global failover": (238, "global-failover"),
    "The cluster was detached": (228, "notification"),
    "The admin's password was changed": (16, "configuration change"),
    "The instance was created": (5, "creation"),
    "The instance was deleted": (3, "deletion"),
    "The instance restarts": (6, "availability"),
    "The snapshot was created": (75, "backup"),
}
"""The number and the category of Aurora's event, by the beginning of the message (control_plane/state/event_log.py)."""

_AUTOMATED_SNAPSHOT_CREATED: Final = (169, "backup")
_EVENT_ID_URL: Final = "http://docs.aws.amazon.com/AmazonRDS/latest/UserGuide/USER_Events.html#"


def pending_events(state: State, subscription: Subscription) -> Iterator[tuple[int, Event]]:
    """Yield the events that the subscription has yet to publish, with their numbers."""
    if (position := subscription.position) is not None:
        later = ((number, each) for number, each in state.events.items() if number > position)
        yield from ((number, each) for number, each in later if _is_wanted(subscription, each))


def _is_wanted(subscription: Subscription, event: Event) -> bool:
    categories = (event.category, _in_aurora(event)[1])
    return (
        (not event.regional_name or event.region == subscription.region)
        and subscription.source_type in ("", SOURCES[event.kind].source_type)
        and (not subscription.sources or _identifier(event).lower() in subscription.sources)
        and (not subscription.categories or not subscription.categories.isdisjoint(categories))
    )


def never_published(subscription: Subscription) -> list[str]:
    """Return the subscription's source type or categories of which Sixfold has no events."""
    known = {
        it
        for kind, each in PUBLISHED_CATEGORIES.items()
        if subscription.source_type in ("", kind)
        for it in each
    }
    return sorted(subscription.categories - known) if known else [subscription.source_type]


def notification(state: State, event: Event) -> dict[str, str]:
    """Return the parameters of SNS's action Publish, without the topic."""
    id, arn = f"RDS-EVENT-{_in_aurora(event)[0]:04}", _arn(event)
    message = {
        "Event Source": SOURCES[event.kind].source_type,
        "Event Time": f"{datetime.fromtimestamp(event.time_s, UTC):%Y-%m-%d %H:%M:%S.%f}"[:-3],
        "Identifier Link": "",
        "Source ID": _identifier(event),
        "Source ARN": arn,
        "Event ID": _EVENT_ID_URL + id,
        "Event Message": event.message,
        "Tags": _tags(state, event),
    }
    parameters = {"Subject": "RDS Notification Message", "Message": json.dumps(message)}
    for number, (name, value) in enumerate({"EventID": id, "Resource": arn}.items(), 1):
        entry = {"Name": name, "Value.DataType": "String", "Value.StringValue": value}
        parameters |= {f"MessageAttributes.entry.{number}.{key}": each for key, each in entry.items()}
    return parameters


def _in_aurora(event: Event) -> tuple[int, str]:
    if _is_automated(event) and event.category == "creation":
        return _AUTOMATED_SNAPSHOT_CREATED
    found = (each for start, each in _IN_AURORA.items() if event.message.startswith(start))
    return next(found, (0, event.category))


def _is_automated(event: Event) -> bool:
    return event.kind == "snapshot" and event.subject.startswith(AUTOMATED)


def _identifier(event: Event) -> str:
    return (
        event.subject.replace(".", ":", 1) if _is_automated(event) else event.regional_name or event.subject
    )


def _arn(event: Event) -> str:
    *service, region, account, _ = KEY_START.split(":")
    return ":".join([*service, event.region or region, account, SOURCES[event.kind].kind, _identifier(event)])


def _tags(state: State, event: Event) -> dict[str, str]:
    try:
        return {each["Key"]: each["Value"] for each in subject_fields(state, event)["TagList"]}
    except (KeyError, TypeError):  # there is no record, or a corrupt one
        return {}
