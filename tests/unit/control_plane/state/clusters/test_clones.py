"""The rules for prepared clones, resets and importing clusters."""

from dataclasses import replace

import pytest

from clients.instance import assignment_from, assignment_message
from clients.service import service_of
from cluster.imports import Import, ImportSource
from cluster.security.roles import Action
from cluster.writer_term import WriterTerm
from control_plane.auth.actions import action_of
from control_plane.clusters.deletion_rules import begin_deletion
from control_plane.clusters.rename_rules import rename_cluster
from control_plane.state import rules
from control_plane.state.clusters import clones
from control_plane.state.clusters.cluster_specs import assignment_of
from control_plane.state.clusters.imports import set_import
from control_plane.state.models.core import Instance, Origin
from control_plane.state.state import State
from control_plane.state.volumes.history_starts import check_readable, inherit_history_start
from proto import clusters_pb2 as pb
from volume.errors import ImportRuns, InvalidRequest, LsnCollected, RecordChanged
from volume.timeline import EMPTY_TIMELINE

IMPORT = Import("sixfold_import_1", ImportSource("old", 5432, "me", "shop", "secret"))
WRITER = Instance("db1", "az1", "127.0.0.1:1", "127.0.0.1:2")


def forked(state, source, name, lsn):
    volume = state.volume(source)
    state = rules.create_fork(state, name, volume, Origin(volume.id, lsn, 0, EMPTY_TIMELINE), [])
    return inherit_history_start(state, name)


def cloned(state, source, name, lsn, **fields):
    state = rules.begin_cluster(forked(state, source, name + "+", lsn), name + "+", name, None, [])
    state = rules.add_writer_term(clones.finish_clone(state, name, source), name, WriterTerm(1, "db1", "", 0))
    return rules.change_spec(state, name, **fields)


MAIN = rules.create_volume(State(), "main", 1)
STAGED = cloned(MAIN, "main", "staging", 10, is_staging=True)
MASKED = rules.delete_volume(cloned(STAGED, "staging", "masked", 20, prepare_script=""), "staging")


def test_no_cluster_gets_the_other_name_of_main():
    state = replace(MASKED, shared=replace(MASKED.shared, name="shop"))
    for take in (lambda: rename_cluster(state, "masked", "shop"), lambda: forked(state, "main", "shop", 30)):
        with pytest.raises(InvalidRequest, match="under which main was restored"):
            take()


def test_a_prepared_clone_and_its_copies_have_no_history_before_the_script():
    state = forked(MASKED, "masked", "kept", 30)
    assert state.source_of("masked") == "main"
    for name in ("masked", "kept"):
        check_readable(state, state.volume(name), 20)
        with pytest.raises(LsnCollected):
            check_readable(state, state.volume(name), 19)
    check_readable(state, state.volume("main"), 1)


def test_a_reset_cannot_skip_the_script_even_after_a_rename():
    state = cloned(rename_cluster(MASKED, "masked", "dev"), "main", "again", 40, is_staging=True)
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


def test_the_first_script_also_hides_a_volume_whose_predecessor_was_deleted(monkeypatch):
    monkeypatch.setattr(clones, "EARLIER_VOLUMES_MAX", 1)
    state = cloned(MAIN, "main", "dev", 5)
    for second in 1, 2:
        state = rules.replace_volume(
            forked(state, "main", "fork+", 20), "dev", "fork+", f"dev~{second}", second
        )
        state = clones.finish_reset(state, "dev", "")
    check_readable(state, state.volume("dev~2"), 1000)
    with pytest.raises(LsnCollected):
        check_readable(clones.set_script(state, "dev", "mask"), state.volume("dev~2"), 1000)


def test_an_import_reaches_only_its_own_cluster_and_prevents_its_deletion():
    state = cloned(cloned(MAIN, "main", "shop", 1, importing=IMPORT), "shop", "copy", 2)
    assignment = assignment_of(state, "shop", WRITER, 1)
    assert assignment_from(assignment_message("db1", assignment)).importing == IMPORT
    assert "secret" not in repr(assignment)
    assert assignment_of(state, "copy", WRITER, 1).importing is None
    with pytest.raises(ImportRuns):
        begin_deletion(state, "shop")


def test_an_import_changes_only_from_the_version_that_was_read():
    state = set_import(MAIN, "main", IMPORT, 0)
    with pytest.raises(RecordChanged):
        set_import(state, "main", None, 0)
    assert set_import(set_import(state, "main", IMPORT, 1), "main", None, 2) == MAIN


def test_scripts_have_a_size_limit():
    with pytest.raises(InvalidRequest, match="at most 256 KiB"):
        clones.set_script(MASKED, "masked", "\n" * 200_000)
    state = MAIN
    with pytest.raises(InvalidRequest, match="too large together"):
        for name in map(str, range(50)):
            state = clones.set_script(cloned(state, "main", name, 1), name, "x" * 200_000)


@pytest.mark.parametrize(
    ("message", "action"),
    [
        (pb.GetImportRequest(), Action.ADMINISTER),
        (pb.ChangeClusterRequest(importing={}), Action.ADMINISTER),
        (pb.MakeClusterRequest(importing={}), Action.ADMINISTER),
        (pb.GetPrepareScriptRequest(), Action.USE),
    ],
)
def test_only_administrators_read_or_change_an_import_and_only_operators_read_a_script(message, action):
    assert action_of(service_of(message).method(type(message)), message.SerializeToString()) is action
