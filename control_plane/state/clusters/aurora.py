"""Rules for two parts of Aurora's model: the verifier that its MySQL defaults need, and an instance's own settings. Pure."""

from dataclasses import replace

from cluster.assignment import Assignment
from cluster.engine import EngineName
from cluster.security.passwords import native_verifier_of
from cluster.settings.aurora_parameters import Settings
from control_plane.state.rules import change_spec
from control_plane.state.state import State


def note_password(state: State, cluster: str, password: str) -> State:
    """Store the admin's verifier for mysql_native_password. `password` is the one just set, or empty."""
    spec = state.spec(cluster)
    admin = spec.options.admin
    if not (password and admin and spec.aurora_defaults and state.engine_of(cluster) is EngineName.MYSQL):
        return state
    return change_spec(state, cluster, native_verifier=(admin.mark, native_verifier_of(password)))


def set_instance_settings(state: State, id: str, settings: Settings) -> State:
    """Replace the settings that override the cluster's on one instance."""
    if dict(settings) == dict((instance := state.instance(id)).settings):
        return state
    options = state.spec(instance.cluster).options
    state = change_spec(state, instance.cluster, options=replace(options, version=options.version + 1))
    instances = (replace(each, settings=settings) if each.id == id else each for each in state.instances)
    return replace(state, instances=tuple(instances))


def assignment_for(state: State, cluster: str, id: str, assignment: Assignment) -> Assignment:
    """Complete the cluster's assignment for one of its instances."""
    spec, parameters = state.spec(cluster), assignment.parameters
    own = next((each.settings for each in state.instances if each.id == id), ())
    settings = dict(parameters.settings) | dict(own)
    mark, verifier = spec.native_verifier or ("", "")
    return replace(
        assignment,
        parameters=replace(parameters, settings=tuple(sorted(settings.items()))),
        aurora_defaults=spec.aurora_defaults,
        native_verifier=verifier if parameters.admin and parameters.admin.mark == mark else "",
    )
