"""Safety checks fail closed when they cannot read their input."""

import os
import resource
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from control_plane.auth.authentication import authenticate
from control_plane.clusters.deletion_rules import begin_deletion, is_due
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.migrations.format_8 import from_format_8
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state import api_records, rules
from control_plane.state.api_records import put_api_records
from control_plane.state.clusters import cluster_specs
from control_plane.state.models.core import ApiRecord, Node
from control_plane.state.models.pki import Pki
from control_plane.state.state import State
from runtime import pids
from runtime.encryption.master_key import DataKey
from runtime.rpc.callers import Caller
from volume.errors import InvalidRequest, Protected

DEV = cluster_specs.set_ttl(
    rules.create_volume(rules.create_volume(State(), "main", 1), "dev", 1), "dev", 1, 1
)
ARN = "arn:aws:rds:us-west-2:000000000000:cluster:dev"
PROTECTED = ApiRecord(ARN, '{"DeletionProtection": true}', cluster="dev")


@pytest.mark.parametrize(
    "records",
    [
        [replace(PROTECTED, json='{"DeletionProtection": tr')],
        [replace(PROTECTED, json="[]")],
        [replace(PROTECTED, json="[" * 100_000)],
        [replace(PROTECTED, cluster="")],
        [ApiRecord("a note:cluster:dev", "{}", cluster="dev"), PROTECTED],
        [ApiRecord(ARN.replace("us-west-2", "eu-west-1"), "{}", cluster="dev"), PROTECTED],
    ],
)
def test_a_cluster_that_may_be_protected_is_not_deleted(records):
    state = from_format_8(put_api_records(DEV, records))
    with pytest.raises(Protected):
        begin_deletion(state, "dev")
    assert is_due(DEV, "dev", 10) and not is_due(state, "dev", 10)


def test_only_the_clusters_own_record_protects_it():
    others = [replace(PROTECTED, key=key) for key in ("a note:cluster:dev", ARN + "2")]
    assert begin_deletion(from_format_8(put_api_records(DEV, others)), "dev").spec("dev").deleting


def test_api_records_have_a_total_size_limit_and_can_always_shrink(monkeypatch):
    state = put_api_records(DEV, [ApiRecord("a", "1" * 100), ApiRecord("b", "1" * 100)])
    monkeypatch.setattr(api_records, "TOTAL_LENGTH_MAX", 50)
    with pytest.raises(InvalidRequest, match="all API records"):
        put_api_records(state, [ApiRecord("c", "1")])
    assert put_api_records(state, [ApiRecord("a", "", version=1)]).api_records.keys() == {"b"}


async def test_encrypted_metadata_refuses_a_plaintext_value(tmp_path):
    path, key = tmp_path / "metadata.db", DataKey(bytes(32), tmp_path)
    await (metadata := Metadata(SqliteStore(path), key=key)).change(
        rules.put_nodes, [Node("s1", "az1", "h:1")], []
    )
    await metadata.close()
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE record SET value = ? WHERE key = 'nodes'", (b"[]",))
    with pytest.raises(InvalidRequest, match="'nodes' of its metadata is not"):
        await (metadata := Metadata(SqliteStore(path), key=key)).state()
    await metadata.close()


def test_a_process_that_cannot_be_inspected_does_not_count_as_exited():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(OSError, match="Too many open files"):
            pids.has_exited(os.getpid())
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_a_revoked_certificate_has_no_role_even_before_the_policy_file_says_so():
    state = State(pki=Pki("", "", names=("new", "old"), revoked=("old",)))
    new, old = (authenticate(Caller(name=name, is_encrypted=True), state, None, 0) for name in ("new", "old"))
    assert new.right is not None and old.right is None
