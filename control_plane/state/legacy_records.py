"""Converts between typed state and the API records in which previous releases keep it. Pure.

Those releases reject metadata with unknown fields, so they store Sixfold's own state as JSON under the keys
`sixfold:KIND/NAME`, and deletion protection in the cluster's record. Only this module knows that form. It serves

- the migration of format 8 of the metadata (`from_format_8`),
- a rolling upgrade, in which a previous release may lead at any time (`to_format_8`),
- the commands and API processes of those releases (`records_for_clients`, `put_client_records`).
"""

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import fields, replace
from typing import Any, Final, NamedTuple, TypeVar

from cluster.engines.software import DEFAULT_SOFTWARE, Software, check_software
from cluster.imports import Import
from cluster.routing.networks import parse_networks
from cluster.scheduling.schedules import BACKUP_JOBS, parse_schedule
from cluster.security.protection import PROTECTION, cluster_in_key, cluster_key, cluster_record
from control_plane.state.api_records import put_api_records
from control_plane.state.clock_history import ClockHistory
from control_plane.state.clusters.clones import set_script
from control_plane.state.models.core import ApiRecord, ClusterSpec, Instance
from control_plane.state.models.machines import Machine
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.rules import change_record, change_spec
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.backups import set_backup_schedule
from volume.errors import InvalidRequest
from volume.ids import VolumeId
from volume.typed_json import MALFORMED, as_json, typed

T = TypeVar("T", ClusterSpec, VolumeRecord, Instance, Machine, Upgrade)

NEW_FIELDS: Final[dict[type, tuple[str, ...]]] = {
    ClusterSpec: (
        "deletion_protection",
        "allowed_networks",
        "software",
        "aurora_defaults",
        "native_verifier",
        "is_staging",
        "prepare_script",
        "source_number",
        "importing",
        "import_version",
        "backup_schedules",
        "refresh",
    ),
    VolumeRecord: ("release", "history_start"),
    Instance: ("settings",),
    Machine: ("version",),
    Upgrade: ("warnings",),
}
"""The fields that format 8 lacks, besides `State.clock`. They are not stored while they have their defaults."""

_OWN: Final = "sixfold:"
_UNREADABLE: Final = (*MALFORMED, RecursionError, InvalidRequest)


def _prefixes(*kinds: str) -> tuple[str, ...]:
    return tuple(f"{_OWN}{kind}/" for kind in kinds)


IMPORT_PREFIXES: Final = _prefixes("import")
SECRET_PREFIXES: Final = _prefixes("prepare", "aurora-defaults")
"""The records that may contain a masking script or a password's verifier."""
OF_ADMINISTRATORS: Final = _prefixes(*BACKUP_JOBS, "allowed-networks", "import")
"""The records that only an administrator's commands may write."""
_OF_COMMANDS: Final = (*_prefixes("prepare", "staging"), *OF_ADMINISTRATORS)
"""The records that commands write. The control plane writes all others."""


class _Kind(NamedTuple):
    """A kind of record that holds fields of a cluster's spec."""

    value: Callable[[ClusterSpec], Any]
    """Returns the record's content, or None if the cluster has no such record."""
    parse: Callable[[Any], dict[str, Any]]
    """Returns the fields for a record's content."""
    if_unreadable: dict[str, Any]
    """The fields for a corrupt record. They never lift a restriction."""


_KINDS: Final = {
    "allowed-networks": _Kind(
        lambda spec: {"networks": spec.allowed_networks} if spec.allowed_networks else None,
        lambda found: {"allowed_networks": parse_networks(found["networks"])},
        {"allowed_networks": ("127.0.0.0/8",)},
    ),
    "aurora-defaults": _Kind(
        lambda spec: dict(filter(None, [spec.native_verifier])) if spec.aurora_defaults else None,
        lambda found: {"aurora_defaults": True, "native_verifier": next(iter(_pairs(found)), None)},
        {"aurora_defaults": True},
    ),
    "import": _Kind(lambda spec: spec.importing, lambda found: {"importing": typed(Import, found)}, {}),
    "prepare": _Kind(
        lambda spec: spec.prepare_script,
        lambda found: {"prepare_script": _text(found)},
        {"prepare_script": "The stored script is corrupt. Give it again with --prepare;"},
    ),
    "software": _Kind(
        lambda spec: None if spec.software == DEFAULT_SOFTWARE else spec.software,
        lambda found: {"software": typed(Software, found)},
        {},
    ),
    "source": _Kind(lambda spec: spec.source_number or None, lambda found: {"source_number": int(found)}, {}),
    "staging": _Kind(
        lambda spec: spec.is_staging or None, lambda _: {"is_staging": True}, {"is_staging": True}
    ),
}
_DELETED: Final[dict[str, dict[str, Any]]] = {
    "allowed-networks": {"allowed_networks": ()},
    "import": {"importing": None},
    "prepare": {"prepare_script": None},
    "staging": {"is_staging": False},
}
"""The fields after a command has deleted a record."""


# From records to fields


def from_format_8(state: State) -> State:
    """Move the content of all such records to typed fields. Nothing changes if there are none."""
    for record in state.api_records.values():
        state = _absorbed(state, record)
    return state


def _absorbed(state: State, record: ApiRecord) -> State:
    if not record.key.startswith(_OWN):
        return _with_protection_of(state, record)
    state = replace(
        state, api_records={key: it for key, it in state.api_records.items() if key != record.key}
    )
    kind, _, name = record.key.removeprefix(_OWN).partition("/")
    if kind in _KINDS:
        return _with_spec_fields(state, kind, name, record) if state.has_volume(name) else state
    with suppress(*_UNREADABLE):
        if kind in BACKUP_JOBS:
            schedule = parse_schedule(record.json) if record.json else None
            return set_backup_schedule(
                state, name, kind, schedule if schedule and schedule.job == kind else None
            )
        return _with_other_fields(state, kind, name, json.loads(record.json))
    return state


def _with_spec_fields(state: State, kind: str, name: str, record: ApiRecord) -> State:
    try:
        changes = _KINDS[kind].parse(json.loads(record.json)) if record.json else _DELETED[kind]
        check_software(state.engine_of(name), changes.get("software", DEFAULT_SOFTWARE))
    except _UNREADABLE:
        changes = _KINDS[kind].if_unreadable
    if "importing" in changes:
        changes = changes | {"import_version": record.version if record.json else 0}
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


def _with_protection_of(state: State, record: ApiRecord, *, may_disable: bool = False) -> State:
    """Move deletion protection out of a cluster's record. A record that does not mention it changes nothing."""
    name = cluster_in_key(record.key)
    if not (name and record.json and state.has_volume(name)):
        return state
    if PROTECTION not in (found := cluster_record(record.json)):
        return state
    if (is_protected := bool(found.pop(PROTECTION))) or may_disable:
        state = change_spec(state, name, deletion_protection=is_protected)
    records = {**state.api_records, record.key: replace(record, json=json.dumps(found))}
    if not record.version:  # `_cluster_record` has made it up
        del records[record.key]
    return replace(state, api_records=records)


# From fields to records


def to_format_8(state: State) -> State:
    """Return the state as a previous release stores it. It has no place for the warnings of an engine's upgrade."""
    return replace(
        state,
        instances=tuple(map(_without_new_fields, state.instances)),
        machines=tuple(map(_without_new_fields, state.machines)),
        upgrades=tuple(map(_without_new_fields, state.upgrades)),
        records={
            id: replace(_without_new_fields(each), spec=_without_new_fields(each.spec))
            for id, each in state.records.items()
        },
        api_records=records_for_clients(state),
        clock=None,
        operations={},
    )


def _without_new_fields(value: T) -> T:
    defaults: dict[str, Any] = {
        it.name: it.default for it in fields(value) if it.name in NEW_FIELDS[type(value)]
    }
    return replace(value, **defaults)


def records_for_clients(state: State) -> dict[str, ApiRecord]:
    """Return all API records, including those that a previous release would have."""
    return {**state.api_records, **{each.key: each for each in _legacy_records(state)}}


def _legacy_records(state: State) -> Iterator[ApiRecord]:
    for id, record in state.records.items():
        name, spec = record.volume.name, record.spec
        for kind, each in _KINDS.items():
            if (value := each.value(spec)) is not None:
                version = spec.import_version if kind == "import" else 1
                yield _record(f"{kind}/{name}", value, cluster=name, version=version)
        yield from (_record(f"{each.job}/{name}", each, cluster=name) for each in spec.backup_schedules)
        if spec.deletion_protection:
            yield _cluster_record(state, name)
        if record.release:
            yield _record(f"release/{id}", record.release)
    for instance in (each for each in state.instances if each.settings):
        key = f"instance-settings/{instance.id}"
        yield _record(key, dict(instance.settings), cluster=instance.cluster, instance=instance.id)
    if starts := {id: each.history_start for id, each in state.records.items() if each.history_start}:
        yield _record("history-starts", starts)
    if versions := {each.name: each.version for each in state.machines if each.version}:
        yield _record("machine-versions", versions)
    if state.clock:
        yield _record("clock", state.clock)


def _record(key: str, value: Any, *, version: int = 1, cluster: str = "", instance: str = "") -> ApiRecord:
    return ApiRecord(_OWN + key, as_json(value).decode(), version, cluster, instance)


def _cluster_record(state: State, name: str) -> ApiRecord:
    """Return the API's record of a protected cluster. If the API has stored none, its version is 0."""
    key = cluster_key(name)
    record = state.api_records.get(key) or ApiRecord(key, '{"region": ""}', 0, name)
    return replace(record, json=json.dumps(cluster_record(record.json) | {PROTECTION: True}))


# Requests


def put_client_records(state: State, records: Iterable[ApiRecord]) -> State:
    """Like `put_api_records`, but the records of a previous release's client change the typed fields."""
    for record in (records := list(records)):
        if record.key.startswith(_OWN):
            state = _put_own(state, record)
    others = [each for each in records if not each.key.startswith(_OWN)]
    state = put_api_records(state, others) if others else state
    for key in (each.key for each in others if each.key in state.api_records):
        state = _with_protection_of(state, state.api_records[key], may_disable=True)
    return state


def _put_own(state: State, record: ApiRecord) -> State:
    if not record.key.startswith(_OF_COMMANDS):
        raise InvalidRequest(
            f"cannot change the record {record.key[:80]!r}: only the control plane writes it"
        )
    name = record.key.partition("/")[2]
    if record.json and not state.has_volume(name):
        raise InvalidRequest(f"cannot store {record.key[:80]}: no cluster or snapshot has that name")
    as_seen = replace(state, api_records=records_for_clients(state))
    put_api_records(as_seen, [record])  # only to check its version and size
    changed = _absorbed(state, replace(record, version=record.version + 1))
    if (script := changed.spec(name).prepare_script) != state.spec(name).prepare_script:
        return set_script(state, name, script)
    return changed
