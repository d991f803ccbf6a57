"""Stores event subscriptions. control_plane/notifications/ publishes their events."""

import re
from datetime import UTC, datetime
from typing import Final

from api.arns import ACCOUNT
from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_combination
from api.rds.event_categories import check_categories
from api.rds.inventory import Inventory, read_inventory
from api.rds.protocol.constraints import check_constraints
from api.rds.protocol.listing import paged
from api.rds.protocol.model import CODEC
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields, pick, put_records
from cluster.event_subscriptions import POSITION, SOURCES, SUBSCRIPTION, SUBSCRIPTIONS_MAX, region_of_topic

_NAME: Final = "SubscriptionName"
_IDS: Final = "SourceIdsList"
_KINDS: Final[dict[str, str]] = dict(SOURCES.values())


async def create_event_subscription(control: ControlClient, given: Fields) -> Fields:
    if not re.fullmatch(r"[A-Za-z0-9-]{1,255}", given[_NAME]):
        raise invalid(f"{_NAME} has up to 255 letters, digits and hyphens")
    inventory = await read_inventory(control)
    record = inventory.new_record(SUBSCRIPTION, given[_NAME], "SubscriptionAlreadyExist")
    if len(inventory.records_of(SUBSCRIPTION)) >= SUBSCRIPTIONS_MAX:
        raise ApiError(
            "EventSubscriptionQuotaExceeded", f"a deployment can have {SUBSCRIPTIONS_MAX} event subscriptions"
        )
    created = f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S.%f}"[:-3]
    own = {"Enabled": True, _IDS: [], "SubscriptionCreationTime": created, "TagList": tags_in(given)}
    record = _changed(record.with_fields(own), given)
    for identifier in given.get("SourceIds", []):
        record = _with_source(inventory, record, identifier)
    return await _save(control, record)


async def describe_event_subscriptions(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    listed = (inventory.record(SUBSCRIPTION, each) for each in inventory.listed(SUBSCRIPTION).values())
    found = [_named(inventory, given)] if given.get(_NAME) else listed
    return paged(given, "EventSubscriptionsList", map(_fields, found), "CustSubscriptionId")


async def modify_event_subscription(control: ControlClient, given: Fields) -> Fields:
    return await _save(control, _changed(_named(await read_inventory(control), given), given))


async def add_source_identifier_to_subscription(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    return await _save(control, _with_source(inventory, _named(inventory, given), given["SourceIdentifier"]))


async def remove_source_identifier_from_subscription(control: ControlClient, given: Fields) -> Fields:
    record, identifier = _named(await read_inventory(control), given), given["SourceIdentifier"]
    if (left := _other_sources(record, identifier)) == record.fields[_IDS]:
        raise ApiError("SourceNotFound", f"{identifier} is not a source of {record.identifier}")
    return await _save(control, record.with_fields({_IDS: left}))


async def delete_event_subscription(control: ControlClient, given: Fields) -> Fields:
    record = _named(await read_inventory(control), given)
    await put_records(control, record.removed())
    return {"EventSubscription": _fields(record) | {"Status": "deleting"}}


def _named(inventory: Inventory, given: Fields) -> ApiRecord:
    if not (name := inventory.find(SUBSCRIPTION, given[_NAME])):
        raise ApiError("SubscriptionNotFound", f"Event Subscription {given[_NAME]} not found.")
    return inventory.record(SUBSCRIPTION, name)


def _changed(record: ApiRecord, given: Fields) -> ApiRecord:
    """Validate the request's parameters, and return the record with them applied."""
    if "SnsTopicArn" in given and not region_of_topic(given["SnsTopicArn"]):
        raise ApiError("SNSInvalidTopic", f"give a standard topic, as arn:aws:sns:REGION:{ACCOUNT}:NAME")
    check_constraints(CODEC.model.shape_for("SourceType"), given.get("SourceType", ""), "SourceType")
    fields = pick(given, "SnsTopicArn", "SourceType", "Enabled")
    if "EventCategories" in given:
        check_categories((record.fields | fields).get("SourceType", ""), given["EventCategories"])
        fields["EventCategoriesList"] = given["EventCategories"]
    if given.get("Enabled") is False:
        fields[POSITION] = None  # once it is enabled again, it continues with new events
    return record.with_fields(fields)


def _with_source(inventory: Inventory, record: ApiRecord, identifier: str) -> ApiRecord:
    if not (source_type := record.fields.get("SourceType", "").lower()):
        raise invalid_combination("a source's identifier needs a SourceType, such as db-cluster")
    if identifier.startswith("arn:"):
        raise invalid("give the name of a source, not its ARN")
    if source_type in _KINDS and not inventory.find(_KINDS[source_type], identifier):
        raise ApiError("SourceNotFound", f"there is no {source_type} named {identifier}")
    return record.with_fields({_IDS: [*_other_sources(record, identifier), identifier]})


def _other_sources(record: ApiRecord, identifier: str) -> list[str]:
    return [each for each in record.fields[_IDS] if each.lower() != identifier.lower()]


async def _save(control: ControlClient, record: ApiRecord) -> Fields:
    await put_records(control, record.saved())
    return {"EventSubscription": _fields(record)}


def _fields(record: ApiRecord) -> Fields:
    """Describe a subscription. Terraform fails on any other status, so only `sixfold status` reports failures."""
    return record.fields | {
        "CustomerAwsId": ACCOUNT,
        "CustSubscriptionId": record.identifier,
        "EventSubscriptionArn": record.arn,
        "Status": "active",
    }
