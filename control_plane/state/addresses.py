"""Records the addresses that each change of the state releases (cluster/routing/released_addresses.py). Pure."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from cluster.regional_names import GLOBAL_KIND
from cluster.routing.endpoint import READER_ENDPOINT, SAME_PORT_READER_ENDPOINT
from cluster.routing.released_addresses import RELEASED_KEY, ReleasedAddresses, owner_name
from control_plane.state.api_records import fields_of, kind_and_name
from control_plane.state.models.core import ApiRecord
from control_plane.state.state import State

RELEASED_MAX: Final = 512
_NONE_RELEASED: Final = ApiRecord(RELEASED_KEY, "{}")
_NAME_FIELDS: Final = {"db-proxy": "DBProxyName", "db-proxy-endpoint": "DBProxyEndpointName", GLOBAL_KIND: ""}
"""The resource types whose records have a host, and the field with their name unless the key has it."""


def released_in(state: State) -> ReleasedAddresses:
    return ReleasedAddresses(fields_of(state.api_records.get(RELEASED_KEY, _NONE_RELEASED)))


def with_released_addresses(old: State, new: State) -> State:
    """Return the new state with the addresses that have lost their owner. The limits of API records do not apply,
    because a deletion must always succeed.
    """
    if (old.endpoints, old.instances, old.api_records) == (new.endpoints, new.instances, new.api_records):
        return new
    if not (released := dict(sorted(set(_owned(old)) - set(_owned(new))))):
        return new
    record = new.api_records.get(RELEASED_KEY, _NONE_RELEASED)
    earlier = [each for each in fields_of(record).items() if each[0] not in released]
    text = json.dumps(dict([*earlier, *released.items()][-RELEASED_MAX:]))
    record = replace(record, json=text, version=record.version + 1)
    return replace(new, api_records={**new.api_records, RELEASED_KEY: record})


def _owned(state: State) -> Iterator[tuple[str, str]]:
    """Yield addresses and their owners. On loopback, the host of a cluster endpoint stands for its whole network."""
    for each in state.endpoints:
        host, _, port = each.address.rpartition(":")
        if state.machines or each.name not in (READER_ENDPOINT, SAME_PORT_READER_ENDPOINT):
            yield port if state.machines else host, owner_name(each.cluster, each.name)
    if state.machines:
        yield from ((it.sql.rpartition(":")[2], owner_name(it.cluster)) for it in state.instances)
        return
    for key, record in state.api_records.items():
        kind, name = kind_and_name(key)
        if kind in _NAME_FIELDS and (fields := fields_of(record)).get("Endpoint"):
            yield str(fields["Endpoint"]), owner_name(kind, fields.get(_NAME_FIELDS[kind], name))
