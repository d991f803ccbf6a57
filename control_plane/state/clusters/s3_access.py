"""Rules for a cluster's access to S3 (cluster/security/s3_access.py). Pure."""

from collections.abc import Iterable
from dataclasses import replace

from cluster.engine import EngineName
from cluster.security.protection import cluster_in_key, cluster_key, cluster_record
from cluster.security.s3_access import AT_FALLBACK, NO_S3_ACCESS, Direction, S3Access, validated
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from volume.errors import InvalidRequest


def set_s3_access(state: State, cluster: str, given: S3Access) -> State:
    if state.engine_of(cluster) is not EngineName.POSTGRES:
        raise InvalidRequest(f"aws_s3 is an extension of PostgreSQL, and {cluster} runs MySQL")
    return _with_next_version(change_spec(state, cluster, s3=validated(given)), cluster)


def s3_access_of(state: State, cluster: str) -> S3Access:
    """Return the access in effect. A copy has none by default, because it would overwrite its source's exports."""
    if not state.has_volume(cluster) or state.engine_of(cluster) is not EngineName.POSTGRES:
        return NO_S3_ACCESS
    record, roles = state.record(cluster), _features_with_role(state, cluster)
    access = record.spec.s3 or (AT_FALLBACK if roles or not record.owner else NO_S3_ACCESS)
    needs_roles = roles or (record.spec.aurora_defaults and cluster_key(cluster) in state.api_records)
    return replace(
        access,
        missing_roles=tuple(it.feature for it in Direction if needs_roles and it.feature not in roles),
        backups=tuple(sorted({each.url for each in state.backups if each.url.startswith("s3://")})),
    )


def note_roles(before: State, state: State, keys: Iterable[str]) -> State:
    """Complete a change of the API records with these keys."""
    for name in filter(state.has_volume, map(cluster_in_key, keys)):
        if _features_with_role(before, name) != _features_with_role(state, name):
            state = _with_next_version(state, name)
    return state


def _with_next_version(state: State, cluster: str) -> State:
    """Instances report the version of their parameters, so a client can wait until they have the new access."""
    options = state.spec(cluster).options
    return change_spec(state, cluster, options=replace(options, version=options.version + 1))


def _features_with_role(state: State, cluster: str) -> list[str]:
    record = state.api_records.get(cluster_key(cluster))
    roles = cluster_record(record.json).get("AssociatedRoles") if record else None
    named = [it.get("FeatureName") for it in roles if isinstance(it, dict)] if isinstance(roles, list) else []
    return [each.feature for each in Direction if each.feature in named]
