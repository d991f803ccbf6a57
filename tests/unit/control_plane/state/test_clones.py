"""The rules for prepared clones, resets and importing clusters."""

import pytest
from cluster.clone_records import SCRIPT_PREFIX, STAGING_PREFIX

from clients.instance import assignment_from, assignment_message
from cluster.imports import RECORD_PREFIX, Import, ImportSource
from cluster.roles import Action
from control_plane.auth.actions import action_of
from control_plane.clusters.deletion_rules import begin_deletion
from control_plane.clusters.rename_rules import rename_cluster
from control_plane.state import clones, rules
from control_plane.state.api_records import put_api_records
from control_plane.state.cluster_specs import assignment_of
from control_plane.state.history_starts import check_readable, inherit_history_start
from control_plane.state.model import ApiRecord, Instance, Origin, WriterTerm
from control_plane.state.state import State
from proto.clusters_pb2 import GetRecordsRequest, PutRecordsRequest, Record
from volume.errors import ImportRuns, InvalidRequest, LsnCollected
from volume.timeline import EMPTY_TIMELINE
from volume.typed_json import as_json

IMPORT = Import("sixfold_import_1", ImportSource("old", 5432, "me", "shop", "secret"))
WRITER = Instance("db1", "az1", "127.0.0.1:1", "127.0.0.1:2")


def forked(state, source, name, lsn):
    volume = state.volume(source)
    state = rules.create_fork(state, name, volume, Origin(volume.id, lsn, 0, EMPTY_TIMELINE), [])
    return inherit_history_start(state, name)


def cloned(state, source, name, lsn, prefix="", json="true"):
    state = rules.begin_cluster(forked(state, source, name + "+", lsn), name + "+", name, None, [])
    state = rules.add_writer_term(clones.finish_clone(state, name, source), name, WriterTerm(1, "db1", "", 0))
    return put_api_records(state, [ApiRecord(prefix + name, json, 0, name)] if prefix else [])


MAIN = rules.create_volume(State(), "main", 1)
STAGED = cloned(MAIN, "main", "staging", 10, STAGING_PREFIX)
MASKED = rules.delete_volume(cloned(STAGED, "staging", "masked", 20, SCRIPT_PREFIX), "staging")


def test_a_prepared_clone_and_its_copies_have_no_history_before_the_script():
    state = forked(MASKED, "masked", "kept", 30)
    assert state.source_of("masked") == "main"
    for name in ("masked", "kept"):
        check_readable(state, state.volume(name), 20)
        with pytest.raises(LsnCollected):
            check_readable(state, state.volume(name), 19)
    check_readable(state, state.volume("main"), 1)


def test_a_reset_cannot_skip_the_script_even_after_a_rename():
    state = cloned(rename_cluster(MASKED, "masked", "dev"), "main", "again", 40, STAGING_PREFIX)
    assert clones.reset_origin(state, "dev", "again") == "again"
    for staging, reason in (("", "script must run"), ("main", "not a staging clone")):
        with pytest.raises(InvalidRequest, match=reason):
            clones.reset_origin(state, "dev", staging)


def test_the_first_prepared_reset_hides_the_earlier_data_and_makes_a_new_owner():
    state = forked(cloned(STAGED, "main", "dev", 5), "staging", "fork+", 20)
    after = clones.finish_reset(rules.replace_volume(state, "dev", "fork+", "dev~1", 1.0), "dev", "staging")
    assert after.database("dev").owner not in (0, state.database("dev").owner)
    with pytest.raises(LsnCollected):
        check_readable(after, after.volume("dev~1"), 1000)


def test_an_import_reaches_only_its_own_cluster_and_prevents_its_deletion():
    state = cloned(
        cloned(MAIN, "main", "shop", 1, RECORD_PREFIX, as_json(IMPORT).decode()), "shop", "copy", 2
    )
    assignment = assignment_of(state, "shop", WRITER, 1)
    assert assignment_from(assignment_message("db1", assignment)).importing == IMPORT
    assert "secret" not in repr(assignment)
    assert assignment_of(state, "copy", WRITER, 1).importing is None
    with pytest.raises(ImportRuns):
        begin_deletion(state, "shop")


@pytest.mark.parametrize(
    ("prefix", "action"),
    [
        ("", Action.ADMINISTER),
        ("sixfold:", Action.ADMINISTER),
        (RECORD_PREFIX + "shop", Action.ADMINISTER),
        (SCRIPT_PREFIX, Action.USE),
    ],
)
def test_only_administrators_read_an_import_and_only_operators_a_script(prefix, action):
    request = GetRecordsRequest(prefix=prefix).SerializeToString()
    assert action_of("/sixfold.clusters.Clusters/GetRecords", request) is action


def test_only_administrators_change_an_import():
    request = PutRecordsRequest(record=[Record(key=RECORD_PREFIX + "shop")]).SerializeToString()
    assert action_of("/sixfold.clusters.Clusters/PutRecords", request) is Action.ADMINISTER
