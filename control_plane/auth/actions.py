"""Classifies a request to the control port by action, and describes it for the audit log without secrets."""

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from cluster.operations import OF_CLONES
from cluster.security.roles import METHODS, TOKEN, Action
from proto.clusters_pb2 import DESCRIPTOR, GetRecordsRequest
from proto.control_pb2 import ScrubRequest
from proto.operations_pb2 import ClaimOperationRequest

_SECRETS: Final = "arn:aws:secretsmanager:"
"""The key prefix of the API records that contain secrets."""

_WITH_RECORDS: Final[dict[str, Any]] = {
    f"Clusters/{each.name}": GetMessageClass(each.input_type)
    for each in DESCRIPTOR.services_by_name["Clusters"].methods
    if "record" in each.input_type.fields_by_name
}
"""The requests that can write API records, by method."""

_FIELDS_OF_ADMINISTRATORS: Final = {"allowed_networks", "backup_schedule", "importing", "s3"}
"""The fields of those requests that only an administrator may set."""

_SHOWN: Final = {
    "name",
    "cluster",
    "volume",
    "source",
    "instance",
    "node",
    "machine",
    "region",
    "az",
    "host",
    "address",
    "target",
    "wanted",
    "to",
    "engine",
    "key",
    "prefix",
    "right",
    "snapshot",
    "user",
    "kind",
    "id",
}
"""The fields whose text the audit log shows. For other text fields, it shows only the name."""

_ITEMS_MAX: Final = 5


def short_name(method: str) -> str:
    """Return the method's name without its package, as in "Control/Status"."""
    return method.rpartition(".")[2]


def action_of(method: str, request: bytes) -> Action:
    """Return the action that a request needs permission for.

    An unlisted method is for administrators only.
    """
    name = short_name(method)
    if name == "Clusters/GetRecords":
        return _action_to_read(GetRecordsRequest.FromString(request).prefix)
    if name in _WITH_RECORDS:
        message = _WITH_RECORDS[name].FromString(request)
        if any(field.name in _FIELDS_OF_ADMINISTRATORS for field, _ in message.ListFields()):
            return Action.ADMINISTER
    if (
        name == "Operations/ClaimOperation"
        and ClaimOperationRequest.FromString(request).kind not in OF_CLONES
    ):
        return Action.ADMINISTER
    if name == "Control/Scrub" and not ScrubRequest.FromString(request).start:
        return Action.LOOK
    return METHODS.get(name, Action.ADMINISTER)


def _action_to_read(prefix: str) -> Action:
    return Action.USE if prefix.startswith(_SECRETS) or _SECRETS.startswith(prefix) else Action.LOOK


def describe_request(method: str, request: bytes) -> str:
    """Describe a request, as in "Control/Failover to=db2 cluster=main"."""
    try:
        # A wheel has a pool of its own (setup.py).
        found = DESCRIPTOR.pool.FindMethodByName(method[1:].replace("/", "."))
        message = GetMessageClass(found.input_type).FromString(request)
    except (KeyError, DecodeError):
        return short_name(method)
    words = " ".join([short_name(method), *_fields(message)])
    # A user may paste a token where its name belongs.
    return TOKEN.sub("...", words) if words.startswith("Rights/") else words


def _fields(message: Message, path: str = "") -> Iterator[str]:
    for field, value in message.ListFields():
        name = path + field.name
        if field.message_type and field.message_type.GetOptions().map_entry:
            yield name
        else:
            for each in value[:_ITEMS_MAX] if field.is_repeated else [value]:
                yield from _value(name, each, field.name in _SHOWN)


def _value(name: str, value: Any, is_shown: bool) -> Iterator[str]:
    if isinstance(value, Message):
        yield from list(_fields(value, f"{name}.")) or [name]
    elif isinstance(value, int | float):
        yield f"{name}={str(value).lower()}"
    else:
        yield f"{name}={value}" if is_shown else name
