"""Migrates format 8 of the metadata. Pure.

That format keeps Sixfold's own state as JSON in API records with the keys `sixfold:KIND/NAME`, and deletion protection
in the cluster's record.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

from cluster.engines.software import DEFAULT_SOFTWARE, Software, check_software
from cluster.imports import Import
from cluster.routing.networks import parse_networks
from cluster.scheduling.schedules import BACKUP_JOBS, parse_schedule
from cluster.security.protection import PROTECTION, cluster_in_key, cluster_record
from control_plane.state.api_records import RESERVED_PREFIX
from control_plane.state.clock_history import ClockHistory
from control_plane.state.models.core import ApiRecord
from control_plane.state.rules import change_record, change_spec
from control_plane.state.state import State
from control_plane.state.volumes.backups import set_backup_schedule
from volume.errors import InvalidRequest
from volume.ids import VolumeId
from volume.typed_json import MALFORMED, typed

_UNREADABLE: Final = (*MALFORMED, RecursionError, InvalidRequest)


class _Kind(NamedTuple):
    """A kind of record that holds fields of a cluster's spec."""

    parse: Callable[[Any], dict[str, Any]]
    """Returns the fields for a record's content."""
    if_unreadable: dict[str, Any]
    """The fields for a corrupt record. They never lift a restriction."""


_KINDS: Final = {
    "allowed-networks": _Kind(
        lambda found: {"allowed_networks": parse_networks(found["networks"])},
        {"allowed_networks": ("127.0.0.0/8",)},
    ),
    "aurora-defaults": _Kind(
        lambda found: {"aurora_defaults": True, "native_verifier": next(iter(_pairs(found)), None)},
        {"aurora_defaults": True},
    ),
    "import": _Kind(lambda found: {"importing": typed(Import, found)}, {}),
    "prepare": _Kind(
        lambda found: {"prepare_script": _text(found)},
        {"prepare_script": "The stored script is corrupt. Give it again with --prepare;"},
    ),
    "software": _Kind(lambda found: {"software": typed(Software, found)}, {}),
    "source": _Kind(lambda found: {"source_number": int(found)}, {}),
    "staging": _Kind(lambda _: {"is_staging": True}, {"is_staging": True}),
}


def from_format_8(state: State) -> State:
    """Move the content of all such records to typed fields. Nothing changes if there are none."""
    for record in state.api_records.values():
        state = _absorbed(state, record)
    return state


def _absorbed(state: State, record: ApiRecord) -> State:
    if not record.key.startswith(RESERVED_PREFIX):
        return _with_protection_of(state, record)
    state = replace(
        state, api_records={key: it for key, it in state.api_records.items() if key != record.key}
    )
    kind, _, name = record.key.removeprefix(RESERVED_PREFIX).partition("/")
    if kind in _KINDS:
        return _with_spec_fields(state, kind, name, record) if state.has_volume(name) else state
    with suppress(*_UNREADABLE):
        if kind in BACKUP_JOBS:
            schedule = parse_schedule(record.json)
            return set_backup_schedule(
                state, name, kind, schedule if schedule and schedule.job == kind else None
            )
        return _with_other_fields(state, kind, name, json.loads(record.json))
    return state


def _with_spec_fields(state: State, kind: str, name: str, record: ApiRecord) -> State:
    try:
        changes = _KINDS[kind].parse(json.loads(record.json))
        check_software(state.engine_of(name), changes.get("software", DEFAULT_SOFTWARE))
    except _UNREADABLE:
        changes = _KINDS[kind].if_unreadable
    if "importing" in changes:
        changes = changes | {"import_version": record.version}
    return change_spec(state, name, **changes)


def _with_other_fields(state: State, kind: str, name: str, found: Any) -> State:
    match kind:
        case "clock":
            return replace(state, clock=typed(ClockHistory, found))
        case "history-starts":
            for id in state.records.keys() & map(int, found):
                state = change_record(state, id, history_start=int(found[str(id)]))
        case "instance-settings":
            instances = (
                replace(it, settings=_pairs(found)) if it.id == name else it for it in state.instances
            )
            return replace(state, instances=tuple(instances))
        case "machine-versions":
            machines = (replace(each, version=str(found.get(each.name, ""))) for each in state.machines)
            return replace(state, machines=tuple(machines))
        case "release":
            return change_record(state, VolumeId(int(name)), release=str(found))
    return state


def _text(found: object) -> str:
    if not isinstance(found, str):
        raise TypeError(found)
    return found


def _pairs(found: Any) -> tuple[tuple[str, str], ...]:
    return tuple(sorted((name, str(value)) for name, value in found.items()))


def _with_protection_of(state: State, record: ApiRecord) -> State:
    """Move deletion protection out of a cluster's record. A record that does not mention it changes nothing."""
    name = cluster_in_key(record.key)
    if not (name and record.json and state.has_volume(name)):
        return state
    if PROTECTION not in (found := cluster_record(record.json)):
        return state
    if found.pop(PROTECTION):
        state = change_spec(state, name, deletion_protection=True)
    records = {**state.api_records, record.key: replace(record, json=json.dumps(found))}
    if not record.version:  # it existed only for the protection
        del records[record.key]
    return replace(state, api_records=records)
