"""Changes a cluster's settings. The command line, the RDS API and the console all do that with `change_settings`."""

import os
from dataclasses import replace

from clients.capacity import capacity_from, scaling_from
from clients.instance import import_from, s3_from, software_from
from cluster.engine import EngineName
from cluster.routing.networks import parse_networks
from cluster.scheduling.schedules import Schedule, check_schedule
from cluster.security.passwords import SALT_BYTES
from cluster.settings.parameters import ClusterParameters, canonical_name, new_admin, validate_settings
from control_plane.clusters import capacity_rules
from control_plane.clusters.deletion_rules import without_outlived_ttl
from control_plane.state import rules
from control_plane.state.clusters import aurora, cluster_specs
from control_plane.state.clusters.imports import set_import
from control_plane.state.clusters.isolation import set_isolated
from control_plane.state.clusters.local_regions import local_members, share_admin
from control_plane.state.clusters.s3_access import set_s3_access
from control_plane.state.clusters.software import request_software
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_schedule, set_backup_schedule
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest


def change_settings(state: State, request: pb.ChangeClusterRequest, now_s: float) -> State:
    """Apply the settings that the request has, and keep the others. Raises InvalidRequest or RecordChanged."""
    name = request.name
    state = without_outlived_ttl(state, name, now_s)
    has_own_admin = state.spec(name).options.admin and not local_members(state, name)
    if request.HasField("password") and has_own_admin and state.region_state(name).follows:
        raise InvalidRequest(
            f"{name} is a secondary region, and has the passwords of its primary: change the password there"
        )
    options = _changed_parameters(state.engine_of(name), state.spec(name).options, request)
    state = cluster_specs.set_parameters(state, name, options)
    state = share_admin(aurora.note_password(state, name, request.password), name)
    if request.HasField("capacity"):
        capacity = capacity_from(request.capacity, state.spec(name).capacity)
        state = capacity_rules.set_capacity(state, name, capacity, now_s)
    if request.tokens:
        state = capacity_rules.with_gateway_for_tokens(state, name, now_s)
    if request.HasField("scaling"):
        policy = scaling_from(request.scaling.policy) if request.scaling.HasField("policy") else None
        state = capacity_rules.set_scaling(state, name, policy)
    if request.HasField("ttl_s"):
        state = cluster_specs.set_ttl(state, name, request.ttl_s, now_s)
    if request.HasField("window_s"):
        state = rules.set_window(state, name, request.window_s)
    if request.HasField("deletion_protection"):
        state = rules.change_spec(state, name, deletion_protection=request.deletion_protection)
    if request.HasField("isolated"):
        state = set_isolated(state, name, request.isolated)
    if request.HasField("software"):
        state = request_software(state, name, software_from(request.software))
    return _with_administrators_settings(state, request)


def _with_administrators_settings(state: State, request: pb.ChangeClusterRequest) -> State:
    name = request.name
    if request.HasField("allowed_networks"):
        texts = request.allowed_networks.all
        state = rules.change_spec(state, name, allowed_networks=parse_networks(texts) if texts else ())
    if request.HasField("s3"):
        state = set_s3_access(state, name, s3_from(request.s3))
    if request.HasField("importing"):
        job = import_from(request.importing.job) if request.importing.HasField("job") else None
        state = set_import(state, name, job, request.importing.version)
    for each in request.backup_schedule:
        state = set_backup_schedule(state, name, each.job, _changed_schedule(state, name, each))
    return state


def _changed_schedule(state: State, name: str, given: pb.BackupSchedule) -> Schedule | None:
    """The result of the last run is kept."""
    if not given.expression:
        return None
    old = backup_schedule(state, name, given.job) or Schedule(given.job, given.job, "", 0)
    new = replace(old, **{each.name: getattr(given, each.name) for each in given.DESCRIPTOR.fields})
    check_schedule(new)
    return new


def _changed_parameters(
    engine: EngineName, options: ClusterParameters, request: pb.ChangeClusterRequest
) -> ClusterParameters:
    if request.HasField("settings"):
        options = replace(options, settings=validate_settings(engine, request.settings.all))
    if request.HasField("parameters"):
        settings = _changed_settings(engine, dict(options.settings), request)
        options = replace(options, settings=validate_settings(engine, settings))
    if request.HasField("tokens"):
        options = replace(options, tokens=request.tokens)
    if request.HasField("password"):
        user, database = (options.admin.user, options.admin.database) if options.admin else (request.user, "")
        if not user:
            raise InvalidRequest(
                f"{request.name} has no master user; set the passwords of its users with `ALTER USER`"
            )
        admin = new_admin(engine, user, database, request.password, os.urandom(SALT_BYTES))
        options = replace(options, admin=admin)
    return options


def _changed_settings(
    engine: EngineName, settings: dict[str, str], request: pb.ChangeClusterRequest
) -> dict[str, str]:
    reset = {canonical_name(engine, name) for name in request.parameters.reset}
    kept = {name: value for name, value in settings.items() if name not in reset}
    return kept | {canonical_name(engine, name): value for name, value in request.parameters.set.items()}
