"""Rules for a cluster's capacity, its gateway, its auto scaling policy, and auto-pause. Pure."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from cluster.capacity import (
    COOLDOWN_S_MAX,
    READERS_MAX,
    Capacity,
    GatewayCounts,
    Load,
    Scaling,
    check_capacity,
)
from cluster.engine import EngineName
from cluster.phase import Transition
from cluster.routing.endpoint import WRITER_ENDPOINT
from control_plane.state.clusters.cluster_specs import change_instance
from control_plane.state.clusters.upgrades import is_upgrading
from control_plane.state.models.core import InstanceReport
from control_plane.state.rules import change_spec, transition
from control_plane.state.state import State
from volume.errors import InvalidRequest

_WHO_MAX: Final = 200


def set_capacity(
    state: State, name: str, capacity: Capacity, now_s: float, *, restart: bool = False
) -> State:
    """Set the cluster's capacity. With `restart`, engines restart if their buffer sizes would change."""
    check_capacity(capacity)
    before = state.spec(name).capacity
    if capacity.has_gateway and (why := why_no_gateway(state, name)):
        raise InvalidRequest(f"{name} supports neither the gateway nor auto-pause: {why}")
    if before.gateway and not capacity.gateway and _needs_gateway_for_tokens(state, name):
        raise InvalidRequest(
            f"cannot disable the gateway of {name}: with MySQL, IAM authentication needs it. Disable that first,"
            f" with `aws rds modify-db-cluster --db-cluster-identifier {name}"
            " --no-enable-iam-database-authentication`"
        )
    resized = (
        restart and capacity.is_limited and (not before.is_limited or capacity.min_acu != before.min_acu)
    )
    # On loopback, the cluster endpoint is one of the engine's own addresses unless the gateway has it.
    moves = capacity.has_gateway != before.has_gateway and not state.machines
    writer = state.writer_of(name)
    for each in state.instances_of(name):
        if resized or (moves and each.id == writer):
            state = change_instance(state, each.id, restarts=each.restarts + 1)
    state = change_spec(state, name, capacity=capacity)
    return state if capacity.pauses else resume(state, name, "a new minimum", now_s)


def set_scaling(state: State, name: str, scaling: Scaling | None) -> State:
    """Set or clear the autoscaling policy. Raises InvalidRequest."""
    if scaling is None:
        return change_spec(state, name, scaling=None)
    if state.is_multi_writer(name):
        raise InvalidRequest(f"{name} is a multi-writer cluster, so it has no readers to scale")
    if not 1 <= scaling.max_readers <= READERS_MAX:
        raise InvalidRequest(f"choose a maximum of 1 to {READERS_MAX} readers")
    if scaling.min_readers > scaling.max_readers:
        raise InvalidRequest(
            f"the minimum of {scaling.min_readers} readers is above the maximum of {scaling.max_readers}"
        )
    most = 99 if scaling.load is Load.CPU else 100_000
    if not 1 <= scaling.target <= most:
        raise InvalidRequest(f"choose a target from 1 to {most} for {scaling.load}")
    if not all(1 <= each <= COOLDOWN_S_MAX for each in (scaling.out_cooldown_s, scaling.in_cooldown_s)):
        raise InvalidRequest("a cooldown must be between one second and one day")
    return change_spec(state, name, scaling=scaling)


def with_gateway_for_tokens(state: State, name: str, now_s: float) -> State:
    """Enable the gateway if the cluster needs it for IAM tokens, which an unmodified MySQL cannot check."""
    if not _needs_gateway_for_tokens(state, name):
        return state
    if why := why_no_gateway(state, name):
        raise InvalidRequest(
            f"with MySQL, IAM authentication needs the gateway, which {name} does not support: {why}"
        )
    return set_capacity(state, name, replace(state.spec(name).capacity, gateway=True), now_s)


def _needs_gateway_for_tokens(state: State, name: str) -> bool:
    return state.spec(name).options.tokens and state.engine_of(name) is EngineName.MYSQL


def why_no_gateway(state: State, name: str) -> str:
    if state.is_multi_writer(name):
        return "it is a multi-writer cluster. `sixfold clone NEW` creates a single-writer copy"
    if (region_state := state.region_state(name)).others or region_state.follows:
        return "it is a region of a global database. `sixfold regions remove` detaches it"
    if all((each.cluster, each.name) != (name, WRITER_ENDPOINT) for each in state.endpoints):
        return (
            "its clients find the writer through DNS. These features need a deployment that `sixfold"
            " up` started"
        )
    return ""


def pause(state: State, name: str, now_s: float) -> State:
    return transition(state, name, Transition.PAUSE, paused_s=now_s)


def resume(state: State, name: str, who: str, now_s: float) -> State:
    """Resume an auto-paused cluster. `who` is untrusted text from a client."""
    who = "".join(each if each.isprintable() else "?" for each in who[:_WHO_MAX]) or "a client"
    return transition(state, name, Transition.RESUME, woken_s=now_s, woken_by=who)


def pause_blocker(
    state: State, name: str, reports: Mapping[str, InstanceReport], gateways: GatewayCounts
) -> str:
    """Return why the cluster cannot auto-pause now, or "". `reports` are those of the reachable instances."""
    if gateways.in_use:
        return "clients are using it"
    if is_upgrading(state, name):
        return "it is being upgraded"
    if not (instances := state.instances_of(name)):
        return "it has no instance"
    for each in instances:
        report = reports.get(each.id)
        if report is None or not (report.serves or report.stands_by):
            return f"{each.id} is not accepting connections"
        if report.busy_with:
            return f"{each.id} is busy with {report.busy_with}"
        applies = report.options_version < state.spec(name).options.version and not report.options_problem
        if report.serves and (applies or report.restarts < each.restarts):
            return f"{each.id} is being modified"
    if sum(reports[each.id].connections for each in instances) > gateways.connected:
        return "a session bypasses the gateway"
    return ""


def gateway_pause_blocker(gateways: GatewayCounts, *, is_held: bool) -> str:
    """Return why the gateways prevent an auto-pause after they were asked to hold clients, or ""."""
    if gateways.in_use:
        return "clients are using it"
    if gateways.pinned or gateways.connected:
        return "a session is pinned"
    return "" if is_held else "a gateway is not responding"
