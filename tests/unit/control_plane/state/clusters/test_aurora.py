"""The request for Aurora's defaults, and the settings of single instances."""

from cluster.assignment import Assignment
from cluster.engine import EngineName
from cluster.settings.parameters import Admin, ClusterParameters
from control_plane.clusters.rename_rules import rename_instance
from control_plane.state import rules
from control_plane.state.clusters import aurora, cluster_specs
from control_plane.state.models.core import Instance
from control_plane.state.state import State

MAIN = rules.put_nodes(
    rules.create_volume(State(), "main", 1, EngineName.MYSQL),
    (),
    [Instance(id, "az1", id, id, machine="own") for id in ("a", "b")],
)


def _with_password(state, verifier):
    parameters = ClusterParameters(settings=(("x", "1"), ("y", "1")), admin=Admin("boss", "", verifier))
    return cluster_specs.set_parameters(state, "main", parameters)


def _assignment(state, id):
    return aurora.assignment_for(state, "main", id, Assignment(parameters=state.spec("main").options))


def test_the_settings_of_an_instance_override_those_of_its_cluster_and_go_with_it():
    before = _with_password(MAIN, "first")
    state = aurora.set_instance_settings(before, "b", (("y", "2"),))
    assert [dict(_assignment(state, id).parameters.settings) for id in "ab"] == [
        {"x": "1", "y": "1"},
        {"x": "1", "y": "2"},
    ]
    assert state.spec("main").options.version > before.spec("main").options.version
    assert rules.put_nodes(state, (), MAIN.instances) == state, "registering it again keeps them"
    assert dict(_assignment(rename_instance(state, "b", "c"), "c").parameters.settings)["y"] == "2"


def test_a_native_verifier_needs_the_defaults_and_belongs_to_one_password():
    assert (
        not aurora.note_password(_with_password(MAIN, "first"), "main", "password")
        .spec("main")
        .native_verifier
    )
    state = _with_password(rules.change_spec(MAIN, "main", aurora_defaults=True), "first")
    state = aurora.note_password(state, "main", "password")
    assert _assignment(state, "a").native_verifier == "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19"
    assert _assignment(_with_password(state, "set by an older release"), "a").native_verifier == ""
