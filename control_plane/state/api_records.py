"""Rules for API records, which clients store in the metadata: the records of proto/clusters.proto. Pure."""

import json
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

from control_plane.state.models.core import ApiRecord
from control_plane.state.state import State
from volume.errors import InvalidRequest, RecordChanged

RESERVED_PREFIX: Final = "sixfold:"
"""The migration of format 8 would turn a record with such a key into settings, so no client may store one."""
API_RECORDS_MAX: Final = 10_000
KEY_LENGTH_MAX: Final = 1024
JSON_LENGTH_MAX: Final = 256 * 1024
TOTAL_LENGTH_MAX: Final = 32 * 1024 * 1024
"""The limit for all keys and values together. The whole metadata must fit into one etcd transaction."""


def fields_of(record: ApiRecord) -> dict[str, Any]:
    """Parse a record; empty if it is no JSON object, because an operator can store any text."""
    try:
        fields = json.loads(record.json)
    except (ValueError, RecursionError):
        return {}
    return fields if isinstance(fields, dict) else {}


def kind_and_name(key: str) -> tuple[str, str]:
    """Return the resource type and the name in a record's key; both are empty if that is no ARN."""
    parts = key.split(":", 6)
    return (parts[5], parts[6]) if len(parts) == 7 and parts[0] == "arn" else ("", "")


def put_api_records(state: State, desired: Iterable[ApiRecord]) -> State:
    """Write records by compare-and-swap on their versions. Empty JSON deletes a record.

    Raises RecordChanged or InvalidRequest.
    """
    records = dict(state.api_records)
    for spec in desired:
        found = records.pop(spec.key).version if spec.key in records else 0
        if found != spec.version:
            raise RecordChanged(f"change {spec.key} after version {spec.version}: it has version {found}")
        if spec.json:
            _check(state, spec)
            records[spec.key] = replace(spec, version=found + 1)
    if len(records) > API_RECORDS_MAX:
        raise InvalidRequest(
            f"the limit of {API_RECORDS_MAX} API records is reached: delete a resource first"
        )
    if (length := _length(records.values())) > TOTAL_LENGTH_MAX and length > _length(
        state.api_records.values()
    ):
        raise InvalidRequest(
            f"the limit of {TOTAL_LENGTH_MAX} characters for all API records is reached: delete a"
            " resource first"
        )
    return replace(state, api_records=records)


def _length(records: Iterable[ApiRecord]) -> int:
    return sum(len(each.key) + len(each.json) for each in records)


def _check(state: State, api_record: ApiRecord) -> None:
    if not 0 < len(api_record.key) <= KEY_LENGTH_MAX or len(api_record.json) > JSON_LENGTH_MAX:
        raise InvalidRequest(
            f"a record has a key of 1 to {KEY_LENGTH_MAX} characters, and at most {JSON_LENGTH_MAX} of JSON"
        )
    if api_record.key.startswith(RESERVED_PREFIX):
        raise InvalidRequest(
            f"cannot store {api_record.key[:80]!r}: keys that begin with {RESERVED_PREFIX} are reserved"
        )
    if (name := api_record.cluster) and not (state.is_cluster(name) or state.has_volume(name)):
        raise InvalidRequest(f"cannot store {api_record.key}: no cluster or snapshot is named {name!r}")
    if api_record.instance:
        state.instance(api_record.instance)
