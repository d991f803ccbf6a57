"""The event categories that a subscription may name: those of Sixfold's events, and AWS's others."""

from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.protocol.constraints import check_constraints
from api.rds.protocol.model import CODEC
from api.records import Fields
from cluster.event_subscriptions import PUBLISHED_CATEGORIES

_ONLY_IN_AWS: Final = {
    "blue-green-deployment": "creation, deletion, failure, notification",
    "custom-engine-version": "creation, failure, restoring",
    "db-cluster": "migration, read replica, restoration, serverless",
    "db-cluster-snapshot": "failure, notification",
    "db-instance": "backtrack, backup, failover, failure, low storage, maintenance, read replica, recovery,"
    " restoration, security, security patching, serverless",
    "db-parameter-group": "configuration change",
    "db-proxy": "configuration change, creation, deletion, failure",
    "db-security-group": "configuration change, failure",
    "db-snapshot": "creation, deletion, failure, notification, restoration",
}
_CATEGORIES: Final = {
    kind: sorted((*others.split(", "), *PUBLISHED_CATEGORIES.get(kind, ())))
    for kind, others in _ONLY_IN_AWS.items()
}


async def describe_event_categories(control: ControlClient, given: Fields) -> Fields:
    check_constraints(
        CODEC.model.shape_for("SourceType"), wanted := given.get("SourceType", ""), "SourceType"
    )
    kinds = (each for each in _CATEGORIES if wanted.lower() in ("", each))
    return {
        "EventCategoriesMapList": [{"SourceType": it, "EventCategories": _CATEGORIES[it]} for it in kinds]
    }


def check_categories(source_type: str, categories: list[str]) -> None:
    """Raise ApiError for an unknown category. Without a known source type, those of all types are valid."""
    known = _CATEGORIES.get(source_type.lower()) or sorted(
        {it for each in _CATEGORIES.values() for it in each}
    )
    for each in categories:
        if each.lower() not in known:
            raise ApiError(
                "SubscriptionCategoryNotFound",
                f"Category {each[:80]} not found: choose from {', '.join(known)}",
            )
