"""The API records of format 8 of the metadata become typed state."""

import json
from dataclasses import replace

import pytest

from api.arns import arn
from cluster.engines.software import Software
from cluster.imports import Import, ImportSource
from cluster.scheduling.schedules import Job, Schedule
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.metadata.migrations.format_8 import from_format_8
from control_plane.state import rules
from control_plane.state.api_records import put_api_records
from control_plane.state.clock_history import ClockHistory
from control_plane.state.models.core import ApiRecord, Instance
from control_plane.state.models.machines import Machine
from control_plane.state.state import State
from volume.errors import InvalidRequest

PREVIOUS = "0.2.0.dev0"
ARN = arn("cluster", "dev")
SCHEDULE = Schedule(Job.BACKUP_VERIFY, Job.BACKUP_VERIFY, "rate(1 day)", 5.0, problems=2)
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


def test_every_record_becomes_its_field():
    records = {key: ApiRecord(key, json.dumps(it), 0 if key == ARN else 3) for key, it in RECORDS.items()}
    stored = replace(
        PLAIN,
        api_records=records,
        instances=(Instance("db1", "az1", "", cluster="dev"),),
        machines=(Machine("m1", "az1", "", 0),),
    )
    assert from_format_8(stored) == TYPED
    assert from_format_8(decode(encode_changes(State(), TYPED))) == TYPED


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


@pytest.mark.parametrize("key", [each for each in RECORDS if each != ARN])
def test_no_client_stores_a_record_that_the_migration_would_absorb(key):
    with pytest.raises(InvalidRequest, match="reserved"):
        put_api_records(PLAIN, [ApiRecord(key, json.dumps(RECORDS[key]), 0)])
