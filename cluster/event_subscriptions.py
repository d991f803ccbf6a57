"""Event subscriptions. The API stores each as a record, and the control plane publishes its events. Pure."""

import re
from typing import Final, NamedTuple

SUBSCRIPTION: Final = "es"
"""The resource type in a subscription's ARN."""

SUBSCRIPTIONS_MAX: Final = 20

POSITION: Final = "lastEvent"
"""The field with the number of the last event that was handled. The control plane sets it in an enabled subscription."""

_TOPIC: Final = re.compile(r"arn:aws[a-z-]{0,16}:sns:([a-z][a-z0-9-]{0,31}):[0-9]{12}:[A-Za-z0-9_-]{1,256}")


class EventSource(NamedTuple):
    """What the API calls one kind of subject: its SourceType, and its ARN's resource type."""

    source_type: str
    kind: str


SOURCES: Final = {
    "cluster": EventSource("db-cluster", "cluster"),
    "instance": EventSource("db-instance", "db"),
    "snapshot": EventSource("db-cluster-snapshot", "cluster-snapshot"),
}

_OF_ALL: Final = ("configuration change", "creation", "deletion")
PUBLISHED_CATEGORIES: Final = {
    "db-cluster": (
        *_OF_ALL,
        "availability",
        "backtrack",
        "failover",
        "failure",
        "global-failover",
        "maintenance",
        "notification",
    ),
    "db-instance": (*_OF_ALL, "availability", "notification"),
    "db-cluster-snapshot": (*_OF_ALL, "backup"),
}
"""The categories in which each type of source has events."""


def region_of_topic(topic: str) -> str:
    """Return the region in the ARN of a standard SNS topic; empty for any other text."""
    return found[1] if (found := _TOPIC.fullmatch(topic)) else ""
