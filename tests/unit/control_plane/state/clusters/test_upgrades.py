"""The rules of engine upgrades: what is refused, the switch to the upgraded volume, and the way out of a failure."""

from dataclasses import replace

import pytest

from cluster import volume_names
from cluster.engine import EngineName
from cluster.regions import GlobalTopology, PrimaryTerm, RegionState
from cluster.states import Step
from cluster.writer_term import WriterTerm
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.state import rules
from control_plane.state.clusters import cluster_specs, upgrades
from control_plane.state.event_log import with_events
from control_plane.state.models.core import Instance, Origin, WriterGroup
from control_plane.state.state import State
from control_plane.state.volumes.fork_points import volume_at
from volume.errors import InvalidRequest, StaleEpoch, VolumeBusy
from volume.timeline import EMPTY_TIMELINE

POSTGRES, MYSQL = EngineName.POSTGRES, EngineName.MYSQL


def serving():
    state = rules.put_nodes(rules.create_volume(State(), "main", 1), (), [Instance("db1", "az1", "a:1")])
    state = rules.promote(
        rules.grant_epoch(state, "main", "db1"), "main", WriterTerm(1, "db1", "first", 0, 1)
    )
    return rules.record_history(state, state.volume("main").id, 3)


def forked(state, source, name):
    volume = state.volume(source)
    return rules.create_fork(state, name, volume, Origin(volume.id, 0, 0, EMPTY_TIMELINE), [])


def backtracked(state, now_s):
    return rules.replace_volume(forked(state, "main", "main+1"), "main", "main+1", f"main~{now_s}", now_s)


def of_main(state):
    return upgrades.upgrade_of(state, "main")


def begun(state, running="17.10", wanted="18"):
    return upgrades.begin(state, "main", running, wanted, 100.0, dry_run=False, rehearses=False)


def fenced(state):
    state = rules.grant_epoch(state, "main", "db1")
    return upgrades.begin_attempt(state, of_main(state), state.volume("main").epoch)


def upgrading(state):
    state = fenced(upgrades.stop_writer(state, of_main(state), 101.0))
    state = upgrades.advance(state, of_main(state), step=Step.UPGRADING)
    return forked(state, "main", upgrades.writer_assignment(state, "main").fork)


def switched(state, now_s=105.5):
    result = volume_names.upgrading("main", of_main(state).epoch, is_result=True)
    return upgrades.switch(forked(state, "main", result), of_main(state), result, now_s)


def finished(state):
    for fork in upgrades.forks_of(state, "main"):
        state = rules.delete_volume(state, fork)
    return upgrades.advance(state, of_main(state), step=Step.DONE)


@pytest.mark.parametrize(
    ("engine", "running", "wanted", "is_major"),
    [(POSTGRES, "15.8", "18", True), (POSTGRES, "17.9", "17.10", False), (MYSQL, "8.4.2", "9.6", True)],
)
def test_a_later_series_is_a_major_upgrade(engine, running, wanted, is_major):
    assert upgrades.check_versions(engine, running, wanted) is is_major


@pytest.mark.parametrize(
    ("engine", "running", "wanted", "reason"),
    [
        (POSTGRES, "17.10", "16", "cannot be downgraded"),
        (POSTGRES, "17.10", "17.9", "already runs"),
        (POSTGRES, "17.10", "17", "already runs"),
        (POSTGRES, "17.10", "99", "does not offer"),
        (POSTGRES, "17.10", "18.x/..", "does not offer"),
        (MYSQL, "8.0.33", "9.6", "upgrade to 8.4 first"),
    ],
)
def test_an_impossible_version_is_refused(engine, running, wanted, reason):
    with pytest.raises(InvalidRequest, match=reason):
        upgrades.check_versions(engine, running, wanted)


def test_a_cluster_that_cannot_be_upgraded_is_refused_with_the_way_out():
    secondary = RegionState("there", GlobalTopology("id", (), (PrimaryTerm(1, "a", "here", 0),), "user"))
    for state, way_out in (
        (replace(serving(), writer_group=WriterGroup((), 0, 1)), "clone NEW --upgrade"),
        (replace(serving(), main_region_state=secondary), "sixfold regions remove"),
        (cluster_specs.set_stopped(serving(), "main", True), "clusters start"),
        (begun(serving()), "still running"),
    ):
        with pytest.raises(InvalidRequest, match=way_out):
            begun(state)


def test_every_time_until_the_switch_belongs_to_the_old_volume():
    old = serving().volume("main").id
    state = switched(upgrading(begun(serving())))
    ids = [
        state.volume(volume_at("main", at_s, state.retired_volumes())).id for at_s in (50, 103, 105.5, 105.6)
    ]
    assert ids == [old, old, old, of_main(state).new_volume]
    assert upgrades.writer_assignment(state, "main") is None and state.writer_terms("main")[0].term == 2


def test_the_switch_is_refused_if_a_writer_has_opened_the_volume_since_the_fork():
    with pytest.raises(StaleEpoch):
        switched(rules.grant_epoch(upgrading(begun(serving())), "main", "db1"))


def test_an_upgrade_is_no_backtrack_for_the_engine_and_the_gateways():
    before = backtracked(serving(), 10)
    state = switched(upgrading(begun(before)))
    assert state.database("main").histories_used == 0
    assert upgrades.volume_of_readers(state, "main") == before.volume("main").id
    state = finished(state)
    assert upgrades.volume_of_readers(state, "main") == state.volume("main").id
    twice = switched(upgrading(begun(state, "16.1", "17")), 200.0)
    assert {upgrades.lineage_of(each, "main") for each in (before, state, twice)} == {
        before.volume("main").id
    }
    after = backtracked(state, 300)
    assert upgrades.lineage_of(after, "main") == after.volume("main").id
    assert after.database("main").histories_used > before.database("main").histories_used


def test_a_failure_gives_the_old_volume_back_to_the_writer_in_a_new_term():
    state = upgrading(begun(serving()))
    state = upgrades.cancel(state, "main")
    assert upgrades.writer_assignment(state, "main") is None and state.writer_terms("main")[0].term == 2
    assert state.volume("main").id == serving().volume("main").id
    assert upgrades.has_work(state, of_main(state))
    with pytest.raises(VolumeBusy, match="still deleting"):
        begun(state)
    (fork,) = upgrades.forks_of(state, "main")
    assert not upgrades.has_work(rules.delete_volume(state, fork), of_main(state))


def test_a_step_that_was_overtaken_by_a_cancellation_changes_nothing():
    state = begun(serving())
    with pytest.raises(StaleEpoch):
        upgrades.stop_writer(upgrades.cancel(state, "main"), of_main(state), 101.0)
    with pytest.raises(InvalidRequest, match="already switched"):
        upgrades.cancel(switched(upgrading(state)), "main")


def test_a_backtrack_or_a_stop_ends_the_upgrade():
    state = upgrading(begun(serving()))
    assert not upgrades.interruption(state, of_main(state))
    assert "stopped" in upgrades.interruption(cluster_specs.set_stopped(state, "main", True), of_main(state))
    state = backtracked(state, 103)
    assert "backtracked" in upgrades.interruption(state, of_main(state))
    assert upgrades.writer_assignment(state, "main") is None


def test_the_attempts_are_limited():
    state = upgrading(begun(serving()))
    for _ in range(upgrades.ATTEMPTS_MAX - 1):
        state = fenced(state)
    with pytest.raises(InvalidRequest, match="attempts"):
        fenced(state)


def test_a_failed_minor_upgrade_withdraws_its_request():
    state = begun(serving(), "18.4", "18.6")
    state = upgrades.request_release(state, of_main(state))
    assert state.spec("main").software.version == "18.6"
    assert upgrades.fail(state, of_main(state), "no").spec("main").software.version == ""


def test_the_metadata_has_a_key_for_upgrades_only_after_the_first_one():
    assert "upgrades" not in encode_changes(State(), serving())
    state = switched(upgrading(begun(serving())))
    assert decode(encode_changes(State(), state)).upgrades == state.upgrades


def test_an_upgrade_is_logged_as_maintenance_and_not_as_a_failover():
    states = [serving()]
    for rule in (begun, upgrading, switched, lambda it: rules.record_served(it, "main", 2, 107), finished):
        states.append(with_events(states[-1], rule(states[-1]), 100.0))
    assert [(each.category, each.message.split()[0]) for each in states[-1].events.values()] == [
        ("maintenance", "Started"),
        ("maintenance", "Completed"),
    ]
