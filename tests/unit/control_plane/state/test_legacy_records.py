"""Typed state and the API records of previous releases say the same, in the store and to those releases' clients."""

import json
from dataclasses import replace

import pytest

from api.arns import arn
from cluster.engines.software import Software
from cluster.imports import Import, ImportSource
from cluster.scheduling.schedules import Job, Schedule
from cluster.security.roles import Action
from cluster.versions import VERSION
from control_plane.auth.actions import action_of
from control_plane.metadata.encoding import as_stored, decode, encode_changes
from control_plane.state import rules
from control_plane.state.clock_history import ClockHistory
from control_plane.state.legacy_records import (
    NEW_FIELDS,
    from_format_8,
    put_client_records,
    records_for_clients,
    to_format_8,
)
from control_plane.state.models.core import ApiRecord, Instance
from control_plane.state.models.machines import Machine
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from proto import clusters_pb2 as pb
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest, RecordChanged

PREVIOUS = "0.2.0.dev0"
ARN = arn("cluster", "dev")
SCHEDULE = Schedule(Job.BACKUP_VERIFY, Job.BACKUP_VERIFY, "rate(1 day)", 5.0, problems=2)
UPGRADE = Upgrade("dev", "16.1", "17", True, 2, 2, 2, 0.0)
PLAIN = rules.create_volume(rules.create_volume(State(), "main", 1), "dev", 1)
TYPED = replace(
    rules.change_spec(
        rules.change_record(PLAIN, 2, release="17.10", history_start=70),
        "dev",
        deletion_protection=True,
        allowed_networks=("10.1.0.0/16",),
        software=Software("16", ("postgis",)),
        aurora_defaults=True,
        native_verifier=("mark", "*AB"),
        is_staging=True,
        prepare_script="DELETE FROM users",
        source_number=1,
        importing=Import("sixfold_import_1", ImportSource("old", 5432, "me", "shop", "secret")),
        import_version=3,
        backup_schedules=(SCHEDULE,),
    ),
    instances=(Instance("db1", "az1", "", cluster="dev", settings=(("work_mem", "9MB"),)),),
    machines=(Machine("m1", "az1", "", 0, version=PREVIOUS),),
    clock=ClockHistory(10.0, 2.0),
)
SOURCE = {"host": "old", "port": 5432, "user": "me", "database": "shop", "password": "secret"}
RECORDS = {
    ARN: {"region": "", "DeletionProtection": True},
    "sixfold:allowed-networks/dev": {"networks": ["10.1.0.0/16"]},
    "sixfold:aurora-defaults/dev": {"mark": "*AB"},
    "sixfold:backup-verify/dev": json.loads(SCHEDULE.to_json()),
    "sixfold:clock": {"now_s": 10.0, "run_s": 2.0, "forward": [], "back": None},
    "sixfold:history-starts": {"2": 70},
    "sixfold:import/dev": {
        "id": "sixfold_import_1",
        "source": SOURCE | {"sslmode": "prefer", "authority": ""},
        "phase": "copying",
        "follows": True,
        "position": "",
    },
    "sixfold:instance-settings/db1": {"work_mem": "9MB"},
    "sixfold:machine-versions": {"m1": PREVIOUS},
    "sixfold:prepare/dev": "DELETE FROM users",
    "sixfold:release/2": "17.10",
    "sixfold:software/dev": {"version": "16", "extensions": ["postgis"]},
    "sixfold:source/dev": 1,
    "sixfold:staging/dev": True,
}
"""The same as TYPED, as commit e43732c writes it."""


def test_every_new_field_has_its_record_and_returns_from_it():
    assert {key: json.loads(each.json) for key, each in records_for_clients(TYPED).items()} == RECORDS
    assert from_format_8(decode(encode_changes(State(), to_format_8(TYPED)))) == TYPED
    assert from_format_8(decode(encode_changes(State(), TYPED))) == TYPED


def test_no_new_field_is_stored_while_a_machine_cannot_read_it():
    def new_fields(state):
        stored = encode_changes(State(), as_stored(state))
        text = b"".join(value for key, value in stored.items() if not key.startswith("memo/")).decode()
        text = text.replace('"options":{"version":0,"settings":[]', "")
        return {name for name in names if f'"{name}":' in text or name in stored}

    names = {"clock", *(name for each in NEW_FIELDS.values() for name in each)}
    state = replace(TYPED, upgrades=(replace(UPGRADE, warnings=("a warning",)),))
    state = change_spec(state, "main", refresh=Schedule("refresh", "refresh", "rate(1 day)", 1))
    assert not new_fields(state)
    assert new_fields(replace(state, machines=(replace(TYPED.machines[0], version=VERSION),))) == names


@pytest.mark.parametrize("text", ["{", "[]", "{}", '{"networks": []}', '{"networks": [0]}', "[" * 100_000])
def test_a_corrupt_record_never_lifts_a_restriction(text):
    state = from_format_8(
        replace(PLAIN, api_records={key: ApiRecord(key, text, 1) for key in RECORDS if key != ARN})
    )
    spec = state.spec("dev")
    assert spec.allowed_networks == ("127.0.0.0/8",) and spec.is_staging and spec.prepare_script
    assert not state.api_records


def test_a_stored_version_that_is_a_path_is_ignored():
    record = ApiRecord("sixfold:software/main", '{"version": "../../tmp"}', 1)
    assert from_format_8(replace(PLAIN, api_records={record.key: record})) == PLAIN


@pytest.mark.parametrize("kind", ["allowed-networks", "backup-verify", "import", "prepare", "staging"])
def test_a_previous_command_writes_reads_and_deletes_its_record(kind):
    key = f"sixfold:{kind}/dev"
    record = ApiRecord(key, json.dumps(RECORDS[key]), 0, "dev")
    state = put_client_records(PLAIN, [record])
    read = records_for_clients(state)[key]
    assert (json.loads(read.json), read.version, state.api_records) == (RECORDS[key], 1, {})
    with pytest.raises(RecordChanged):
        put_client_records(state, [record])
    assert put_client_records(state, [replace(read, json="")]) == PLAIN
    with pytest.raises(InvalidRequest, match="no cluster"):
        put_client_records(PLAIN, [replace(record, key=key + "2")])


def test_a_previous_import_can_count_its_versions():
    record = records_for_clients(TYPED)["sixfold:import/dev"]
    state = put_client_records(put_client_records(TYPED, [record]), [replace(record, version=4)])
    assert state.spec("dev").import_version == 5


def test_a_previous_api_disables_deletion_protection_only_by_saying_so():
    tagged = put_client_records(TYPED, [ApiRecord(ARN, '{"TagList": []}', 0, "dev")])
    assert json.loads(records_for_clients(tagged)[ARN].json) == {"TagList": [], "DeletionProtection": True}
    state = put_client_records(tagged, [ApiRecord(ARN, '{"DeletionProtection": false}', 1, "dev")])
    assert not state.spec("dev").deletion_protection and state.api_records[ARN].json == "{}"


@pytest.mark.parametrize(
    ("message", "action"),
    [
        (pb.GetRecordsRequest(), Action.ADMINISTER),
        (pb.GetRecordsRequest(prefix="sixfold:import/shop"), Action.ADMINISTER),
        (pb.GetRecordsRequest(prefix="sixfold:prepare/"), Action.USE),
        (pb.GetRecordsRequest(prefix="sixfold:aurora-defaults/"), Action.USE),
        (pb.PutRecordsRequest(record=[{"key": "other"}, {"key": "sixfold:import/shop"}]), Action.ADMINISTER),
        (pb.PutRecordsRequest(record=[{"key": "sixfold:backup-snapshot/main"}]), Action.ADMINISTER),
        (pb.MakeClusterRequest(record=[{"key": "sixfold:allowed-networks/main"}]), Action.ADMINISTER),
        (pb.ChangeClusterRequest(record=[{"key": "sixfold:allowed-networks/main"}]), Action.ADMINISTER),
    ],
)
def test_the_records_need_the_same_roles_as_the_fields(message, action):
    method = "/sixfold.clusters.Clusters/" + type(message).__name__.removesuffix("Request")
    assert action_of(method, message.SerializeToString()) is action


@simulated
async def test_the_store_has_format_8_exactly_while_a_machine_needs_it(world):
    deployment = await world.deploy()
    await deployment.clone("dev", prepare_script="SELECT 1", deletion_protection=True)
    for version in (PREVIOUS, VERSION, PREVIOUS, VERSION):
        await deployment.report_version("m1", version)
        await deployment.restart_control_plane()
        stored = await deployment.stored_values()
        assert any(key.startswith("memo/") for key in stored) == (version == PREVIOUS)
        assert (b'"prepare_script":' in b"".join(stored.values())) == (version == VERSION)
        assert (await deployment.ask(pb.GetPrepareScriptRequest(cluster="dev"))).script == "SELECT 1"
        assert (await deployment.clusters())["dev"].deletion_protection
