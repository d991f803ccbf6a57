"""API records: the attributes that the API stores for each ARN.

The control plane stores them, and changes them together with the resources that they describe.
"""

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any, Final

from api.arns import in_region
from api.control_client import ControlClient
from api.current_request import REQUEST_REGION
from cluster.regional_names import HOME_REGION, identifier_of, scope_of
from cluster.security.protection import cluster_in_key, cluster_record
from proto import clusters_pb2 as pb
from volume.errors import RecordChanged

Fields = dict[str, Any]
"""A request, a response or a part of one, with AWS's field names. Times are seconds since 1970."""

INVOCATION_ID: Final = ContextVar("call", default="")
"""The client's invocation ID for the current call."""

CREATED_BY: Final = "madeBy"
"""The field in which a record stores the invocation ID of the call that created it."""

_CONFLICTS_MAX: Final = 8


@dataclass(frozen=True, slots=True)
class ApiRecord:
    """One API record. It is deleted with its cluster, snapshot or instance."""

    key: str
    fields: Fields = field(default_factory=dict)
    cluster: str = ""
    instance: str = ""
    version: int = 0
    """0 if the record is not stored yet."""

    @property
    def region(self) -> str:
        return str(self.fields.get(HOME_REGION, "" if self.version else REQUEST_REGION.get()))

    @property
    def scope(self) -> str:
        """The only region that shows the resource; empty if all regions do."""
        return scope_of(self.fields)

    @property
    def name(self) -> str:
        """The stored name, if the key is an ARN."""
        return self.key.split(":", 6)[-1]

    @property
    def identifier(self) -> str:
        return identifier_of(self.fields, self.name)

    @property
    def arn(self) -> str:
        """The ARN that clients see."""
        return in_region(self.key.removesuffix(self.name), self.region) + self.identifier

    def is_in(self, region: str) -> bool:
        return self.scope in ("", region)

    def with_fields(self, changes: Fields) -> "ApiRecord":
        return replace(self, fields=self.fields | changes)

    def saved(self) -> pb.Record:
        """Return the change that stores this record. Its request fails if the record has changed since it was
        read.
        """
        origin = {} if self.version else {CREATED_BY: INVOCATION_ID.get(), HOME_REGION: self.region}
        return self._record(json.dumps(self.fields | origin))

    def removed(self) -> pb.Record:
        return self._record("")

    def _record(self, text: str) -> pb.Record:
        return pb.Record(
            key=self.key, json=text, version=self.version, cluster=self.cluster, instance=self.instance
        )


def pick(fields: Fields, *names: str) -> Fields:
    """Return those of the named fields that are present."""
    return {name: fields[name] for name in names if name in fields}


async def get_records(control: ControlClient, prefix: str) -> dict[str, ApiRecord]:
    """The records whose keys begin with the prefix, by key."""
    reply = await control.ask(pb.GetRecordsRequest(prefix=prefix), pb.GetRecordsReply)
    return {
        each.key: ApiRecord(each.key, _fields_of(each), each.cluster, each.instance, each.version)
        for each in reply.record
    }


def _fields_of(record: pb.Record) -> Fields:
    """Parse a record. An unreadable cluster record counts as deletion protection; disabling that writes a
    readable one.
    """
    return cluster_record(record.json) if cluster_in_key(record.key) else dict(json.loads(record.json))


async def despite_conflicts(operation: Callable[[], Awaitable[Fields]]) -> Fields:
    """Run an operation, and repeat it if another request changes a record after this one has read it."""
    for _ in range(_CONFLICTS_MAX):
        with suppress(RecordChanged):
            return await operation()
    return await operation()


async def put_records(control: ControlClient, *records: pb.Record) -> None:
    """Apply the record changes atomically."""
    await control.change(pb.PutRecordsRequest(record=records))
