"""Rules for two parts of Aurora's model: a cluster's request for Aurora's defaults, and an instance's own settings.

Both are API records, because older releases reject metadata with unknown fields. Pure.
"""

import json
from dataclasses import replace
from typing import Final

from cluster.assignment import Assignment
from cluster.aurora_parameters import Settings
from cluster.engine import EngineName
from cluster.passwords import native_verifier_of
from control_plane.state.model import ApiRecord
from control_plane.state.rules import change_spec
from control_plane.state.state import State

DEFAULTS_PREFIX: Final = "sixfold:aurora-defaults/"
"""The key prefix of the request, whose record may hold a verifier of the admin's password."""
_SETTINGS_PREFIX: Final = "sixfold:instance-settings/"


def wants_aurora_defaults(state: State, cluster: str) -> bool:
    return DEFAULTS_PREFIX + cluster in state.memos


def request_aurora_defaults(state: State, cluster: str) -> State:
    """Make the cluster's first writer create its database with Aurora's defaults. An existing database keeps its own."""
    return _put(state, ApiRecord(DEFAULTS_PREFIX + cluster, "{}", 1, cluster))


def note_password(state: State, cluster: str, password: str) -> State:
    """Store the admin's verifier for mysql_native_password. `password` is the one just set, or empty."""
    admin = state.spec(cluster).options.admin
    if not (
        password
        and admin
        and wants_aurora_defaults(state, cluster)
        and state.engine_of(cluster) is EngineName.MYSQL
    ):
        return state
    verifiers = json.dumps({admin.mark: native_verifier_of(password)})
    return _put(state, ApiRecord(DEFAULTS_PREFIX + cluster, verifiers, 1, cluster))


def set_instance_settings(state: State, id: str, settings: Settings) -> State:
    """Replace the settings that override the cluster's on one instance."""
    if dict(settings) == _values(state, _SETTINGS_PREFIX + id):
        return state
    cluster = state.instance(id).cluster
    options = state.spec(cluster).options
    state = change_spec(state, cluster, options=replace(options, version=options.version + 1))
    return _put(state, ApiRecord(_SETTINGS_PREFIX + id, json.dumps(dict(settings)), 1, cluster, id))


def assignment_for(state: State, cluster: str, id: str, assignment: Assignment) -> Assignment:
    """Complete the cluster's assignment for one of its instances."""
    parameters = assignment.parameters
    settings = dict(parameters.settings) | _values(state, _SETTINGS_PREFIX + id)
    mark = parameters.admin.mark if parameters.admin else ""
    return replace(
        assignment,
        parameters=replace(parameters, settings=tuple(sorted(settings.items()))),
        aurora_defaults=wants_aurora_defaults(state, cluster),
        native_verifier=_values(state, DEFAULTS_PREFIX + cluster).get(mark, ""),
    )


def _put(state: State, record: ApiRecord) -> State:
    return replace(state, memos={**state.memos, record.key: record})


def _values(state: State, key: str) -> dict[str, str]:
    """Return the record's JSON object. Anything else counts as empty."""
    try:
        found = json.loads(state.memos[key].json) if key in state.memos else {}
        return {name: str(value) for name, value in found.items()}
    except (ValueError, AttributeError):
        return {}
