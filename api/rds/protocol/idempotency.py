"""Idempotency for calls that a client retries because the first response was lost.

Otherwise a retried Create would fail with "already exists", and Terraform would never learn of the resource.
AWS's clients give all attempts of a call the same invocation ID, which a new record stores (records.py).
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from api.arns import kind_and_name
from api.control_client import ControlClient
from api.records import CREATED_BY, Fields, get_records, pick
from cluster.event_subscriptions import SUBSCRIPTION

Operation = Callable[[ControlClient, Fields], Awaitable[Fields]]

_SHAPES: Final = {
    "cluster": ("DBCluster", "Identifier"),
    "cluster-endpoint": ("DBClusterEndpoint", "Identifier"),
    "cluster-pg": ("DBClusterParameterGroup", "Name"),
    "cluster-snapshot": ("DBClusterSnapshot", "Identifier"),
    "db": ("DBInstance", "Identifier"),
    "global-cluster": ("GlobalCluster", "Identifier"),
    "pg": ("DBParameterGroup", "Name"),
    "subgrp": ("DBSubnetGroup", "Name"),
}
"""For each resource type: its shape, and the suffix of the parameter that names it."""

_NAMED_IN_RECORD: Final = {
    "db-proxy": ("DBProxy", "DBProxies"),
    "db-proxy-endpoint": ("DBProxyEndpoint", "DBProxyEndpoints"),
}
"""The resource types whose ARN has an ID instead of the name: their shape, and its plural."""


async def created_earlier(control: ControlClient, call: str, operations: Mapping[str, Operation]) -> Fields:
    """Return the descriptions of what an earlier attempt of this call created, if anything."""
    answer: Fields = {}
    for key, record in (await get_records(control, "arn:aws:rds:")).items():
        if record.fields.get(CREATED_BY) != call:
            continue
        kind, _ = kind_and_name(key)
        if kind == "branch":
            described = await operations["DescribeBranches"](control, {"BranchName": record.arn})
            answer["Branch"] = described["Branches"][0]
        elif kind == SUBSCRIPTION:
            described = await operations["DescribeEventSubscriptions"](
                control, {"SubscriptionName": record.identifier}
            )
            answer["EventSubscription"] = described["EventSubscriptionsList"][0]
        elif kind in _NAMED_IN_RECORD:
            shape, plural = _NAMED_IN_RECORD[kind]
            described = await operations[f"Describe{plural}"](control, pick(record.fields, f"{shape}Name"))
            answer[shape] = described[plural][0]
        elif kind in _SHAPES:
            shape, ending = _SHAPES[kind]
            described = await operations[f"Describe{shape}s"](control, {shape + ending: record.identifier})
            for each in described[f"{shape}s"]:
                answer |= each if shape == "DBClusterEndpoint" else {shape: each}
    return answer
