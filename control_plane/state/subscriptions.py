"""Rules for event subscriptions (cluster/event_subscriptions.py), and for their positions in the event log. Pure."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from cluster.event_subscriptions import POSITION, SOURCES, SUBSCRIPTION
from cluster.regional_names import HOME_REGION, REGIONAL_NAME, in_regions_of, scope_of
from cluster.security.protection import cluster_key
from control_plane.state.api_records import fields_of, put_api_records
from control_plane.state.models.core import Event
from control_plane.state.state import State

KEY_START: Final = cluster_key("").removesuffix("cluster:")
"""The key of an RDS resource's record is this, followed by KIND:NAME."""

AUTOMATED: Final = "rds."
"""The name of an automated snapshot begins with this (api/arns.py)."""

_PREFIX: Final = f"{KEY_START}{SUBSCRIPTION}:"


class Subscription(NamedTuple):
    """An enabled subscription. Its filters are in lower case, and an empty one admits everything."""

    name: str
    region: str
    topic: str
    source_type: str
    sources: frozenset[str]
    categories: frozenset[str]
    position: int | None


def subscriptions_in(state: State) -> Iterator[Subscription]:
    for key, record in state.api_records.items():
        if key.startswith(_PREFIX) and (fields := fields_of(record)).get("Enabled"):
            yield Subscription(
                name=key.removeprefix(_PREFIX),
                region=scope_of(fields),
                topic=str(fields.get("SnsTopicArn")),
                source_type=str(fields.get("SourceType", "")).lower(),
                sources=_filter(fields.get("SourceIdsList")),
                categories=_filter(fields.get("EventCategoriesList")),
                position=position if isinstance(position := fields.get(POSITION), int) else None,
            )


def _filter(values: object) -> frozenset[str]:
    return frozenset(str(each).lower() for each in values) if isinstance(values, list) else frozenset()


def start_subscriptions(state: State) -> State:
    """Let the subscriptions without a position begin after the newest event."""
    for each in subscriptions_in(state):
        if each.position is None:
            state = _with_position(state, each.name, max(state.events, default=0))
    return state


def advance(state: State, subscription: Subscription, position: int) -> State:
    """Store a later position, unless the subscription was disabled or deleted meanwhile."""
    stored = next((it.position for it in subscriptions_in(state) if it.name == subscription.name), None)
    return (
        state if stored is None or stored >= position else _with_position(state, subscription.name, position)
    )


def _with_position(state: State, name: str, position: int) -> State:
    record = state.api_records[_PREFIX + name]
    return put_api_records(
        state, [replace(record, json=json.dumps(fields_of(record) | {POSITION: position}))]
    )


def with_event_regions(old: State, new: State) -> State:
    """Give new events the region of their subject, whose record may be gone when they are published."""
    if new.events is old.events or not any(subscriptions_in(new)):
        return new
    events = dict(new.events)
    for number in events.keys() - old.events.keys():
        fields = subject_fields(new, events[number]) or subject_fields(old, events[number])
        region, name = (str(fields.get(each, "")) for each in (HOME_REGION, REGIONAL_NAME))
        events[number] = replace(events[number], region=region, regional_name=name)
    return replace(new, events=events)


def subject_fields(state: State, event: Event) -> dict[str, Any]:
    """Return the API record of an event's subject. An instance or automated snapshot without one has its cluster's region."""
    if record := state.api_records.get(f"{KEY_START}{SOURCES[event.kind].kind}:{event.subject}"):
        return fields_of(record)
    cluster = ""
    if event.kind == "instance":
        cluster = next((each.cluster for each in state.instances if each.id == event.subject), "")
    elif event.kind == "snapshot" and state.has_volume(event.subject):
        cluster = state.source_of(event.subject)
    if not (owner := state.api_records.get(cluster_key(cluster))):
        return {}
    is_part = event.kind == "instance" or event.subject.startswith(AUTOMATED)
    return in_regions_of(fields_of(owner), event.subject if is_part else "")
