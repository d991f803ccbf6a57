"""Rules for machines that join or leave a deployment. Pure.

Each rule returns the next state, or raises InvalidRequest.
"""

import hashlib
import re
from dataclasses import replace
from ipaddress import ip_address
from itertools import count, cycle
from typing import Any, Final

from cluster.instance_names import RESERVED_NAMES
from cluster.processes import LOOPBACK
from cluster.routing.endpoint import BUILT_IN_ENDPOINTS, WRITER_ENDPOINT
from control_plane.machines import placement_rules
from control_plane.machines.rebalance_rules import rebalance
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import JoinToken, Machine, SharedSettings, is_full_name
from control_plane.state.rules import check_has_peers, put_endpoints, put_nodes
from control_plane.state.state import State
from control_plane.volumes.deletion_rules import skip_volume_ids
from launcher.local_instances import INSTANCES_MAX, next_name
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME, ZONE_NAMES
from volume.quorum import copies_per_zone

TOKEN_S: Final = 3600
TOKENS_MAX: Final = 100
MACHINES_MAX: Final = 10_000
"""Removed machines count too: their names are kept so that their certificates are rejected."""

_NAME: Final = re.compile(r"[a-z]([a-z0-9-]{0,30}[a-z0-9])?")


def found(state: State, machine: Machine, shared: SharedSettings) -> State:
    """Move a loopback deployment to this machine's address: every process and endpoint gets a new address."""
    check_has_peers(state, "listen for other machines")
    _check_zone(machine.az)
    before = state
    state = replace(state, machines=(machine,), shared=shared, instances=(), endpoints=())
    for node in before.nodes:
        state = put_nodes(state, [placement_rules.node_on(state, node, machine)], ())
    state = _with_ports_for_endpoints(state, before)
    members = state.writer_group.members if state.writer_group else ()
    zones = dict(zip((each.id for each in members), cycle(ZONE_NAMES)))  # no zone may have a majority
    for instance in before.instances:
        # A cluster's only instance must not have to move when its zone gets a machine, because clients would
        # wait.
        az = machine.az if len(before.instances_of(instance.cluster)) == 1 else instance.az
        az = zones.get(instance.id, az)
        state = put_nodes(state, (), [placement_rules.instance_on(state, replace(instance, az=az), machine)])
    return state


def _with_ports_for_endpoints(state: State, before: State) -> State:
    """Assign ports to all endpoints. Those that users have added keep their ports if possible."""
    base_port = state.shared.base_port
    state = put_endpoints(state, placement_rules.endpoints_for(state, MAIN_VOLUME, base_port))
    for each in before.endpoints:
        if each.name == WRITER_ENDPOINT and each.cluster != MAIN_VOLUME:
            try:
                rows = placement_rules.endpoints_for(state, each.cluster, before.spec(each.cluster).port)
            except InvalidRequest:
                rows = placement_rules.endpoints_for(state, each.cluster, 0)
            state = put_endpoints(state, rows)
    for each in before.endpoints:
        if each.name not in BUILT_IN_ENDPOINTS:
            try:
                row = placement_rules.endpoint_at(state, each, placement_rules.port_of(each.address))
            except InvalidRequest:
                row = placement_rules.endpoint_at(state, each, placement_rules.free_ports(state, 1))
            state = put_endpoints(state, [row])
    return state


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def add_token(state: State, secret: str, now_s: float) -> State:
    valid = [each for each in state.join_tokens if each.expires_s > now_s]
    token = JoinToken(_digest(secret), now_s + TOKEN_S)
    return replace(state, join_tokens=(*valid, token)[-TOKENS_MAX:])


def token_of(state: State, secret: str, now_s: float) -> JoinToken | None:
    digest = _digest(secret)
    return next((it for it in state.join_tokens if it.digest == digest and it.expires_s > now_s), None)


def join(state: State, token: JoinToken, name: str, az: str, host: str, *, no_reader: bool = False) -> State:
    """Append a machine. It replaces a machine at the same host whose join was interrupted."""
    _check_zone(az)
    host = _checked_host(host)
    if token.machine and state.machine(token.machine).host != host:
        raise InvalidRequest(
            "another machine has already used this join token; create a new one with `sixfold machines invite`"
        )
    earlier = next((each for each in state.present_machines() if each.host == host), None)
    if earlier and earlier.arrived:
        raise InvalidRequest(
            f"{host} is already the machine {earlier.name}. Start it with `sixfold up` in its data"
            f" directory; if that directory is lost, run `sixfold machines remove {earlier.name} --lost` first"
        )
    if earlier:
        state = _forget(state, earlier, name or earlier.name)
        name = name or earlier.name
    if len(state.machines) >= MACHINES_MAX:
        raise InvalidRequest(
            f"this deployment has reached the limit of {MACHINES_MAX} machines, including removed ones."
            " Restore its backup into a new deployment"
        )
    taken = {each.name for each in state.machines} | {each.id for each in state.instances}
    name = name or next(it for number in count(2) if (it := f"m{number}") not in taken)
    if not _NAME.fullmatch(name):
        raise InvalidRequest(f"invalid machine name {name[:80]!r}: use up to 32 of a-z, 0-9 and `-`")
    if name in (*taken, LOOPBACK) or RESERVED_NAMES.fullmatch(name):
        raise InvalidRequest(f"the name {name} is or was in use in this deployment: choose another one")
    tokens = (each for each in state.join_tokens if each != token)
    return replace(
        state,
        machines=(
            *state.machines,
            Machine(name, az, host, state.shared.base_port, arrived=False, no_reader=no_reader),
        ),
        join_tokens=(*tokens, replace(token, machine=name)),
    )


def _forget(state: State, machine: Machine, next_name: str) -> State:
    """Remove a machine whose join was interrupted.

    It may have received a certificate, so its name is kept as removed, unless it rejoins under that name.
    """
    state = _without_tokens(change_machine(state, machine.name, removed=True), machine.name)
    if machine.name != next_name:
        return state
    return replace(state, machines=tuple(each for each in state.machines if each.name != machine.name))


def _check_zone(az: str) -> None:
    if az not in ZONE_NAMES:
        raise InvalidRequest(f"unknown zone {az[:80]!r}; choose one of {', '.join(ZONE_NAMES)}")


def _checked_host(host: str) -> str:
    if is_full_name(host):
        return host
    try:
        address = ip_address(host)
    except ValueError:
        raise InvalidRequest(
            f"{host[:80]!r} is not an IP address or a fully qualified name; use a form such as --listen"
            " 10.0.0.2 or db2.example.com"
        ) from None
    if address.is_unspecified or address.is_multicast:
        raise InvalidRequest(
            f"other machines cannot reach {host}: set --listen to this machine's own address"
        )
    return str(address)


def arrive(state: State, name: str) -> State:
    """Handle a machine's first report: consume its join token, and add its storage nodes and an instance."""
    if state.machine(name).arrived or state.machine(name).removed:
        return state
    state = _without_tokens(change_machine(state, name, arrived=True), name)
    machine = state.machine(name)
    for _ in range(copies_per_zone(state.copies)):
        state = placement_rules.with_node(state, machine.az, [machine])
    instances = state.instances_of(MAIN_VOLUME)
    one_moves_here = any(
        each.az == machine.az and placement_rules.is_misplaced(state, each) for each in instances
    )
    if 0 < len(instances) < INSTANCES_MAX and not (one_moves_here or state.writer_group or machine.no_reader):
        id = next_name(MAIN_VOLUME, {each.id for each in state.instances})
        spec = Instance(id, machine.az, "", engine=state.engine_of(MAIN_VOLUME), is_new=True)
        state = put_nodes(state, (), [placement_rules.instance_on(state, spec, machine)])
    return rebalance(state)


def leave(state: State, name: str, *, temporary_nodes: bool = False, lost: bool = False) -> State:
    """Start to drain a machine. A lost one is removed at once, and its segments are rebuilt."""
    machine = state.machine(name)
    if machine.removed:
        return state
    if machine.is_schedulable:
        # A lost machine's copies are gone, and its replacement cannot take its address until it is removed.
        _check_dispensable(state, machine, temporary_nodes or lost)
    state = _without_tokens(change_machine(state, name, leaving=True), name)
    if lost:
        state = change_machine(state, name, removed=True, runs_control=False)
        state = skip_volume_ids(state)  # this is also the last step of `machines take-over`
    if machine.is_schedulable and not any(
        each.is_schedulable and each.az == machine.az for each in state.machines
    ):
        # Temporary storage nodes that were still being drained are needed again.
        nodes = (replace(each, draining=False) if each.az == machine.az else each for each in state.nodes)
        state = replace(state, nodes=tuple(nodes))
    return rebalance(state)


def _check_dispensable(state: State, machine: Machine, temporary_nodes: bool) -> None:
    others = [each for each in state.machines if each.is_schedulable and each != machine]
    if not others:
        raise InvalidRequest(
            f"cannot remove {machine.name}: it is the last machine of the deployment; stop it with"
            " `sixfold down`"
        )
    if machine.runs_control and not any(each.runs_control for each in others):
        raise InvalidRequest(
            f"cannot remove {machine.name}: it runs the only control plane. Join more machines first:"
            " with three, each runs one"
        )
    if not temporary_nodes and all(each.az != machine.az for each in others):
        raise InvalidRequest(
            f"{machine.name} is the last machine of {machine.az}, which holds a third of the copies."
            f" Join another machine to {machine.az} first, or add --temporary-nodes: other machines then hold"
            " these copies on temporary storage nodes, which reduces fault tolerance"
        )


def change_machine(state: State, name: str, **fields: Any) -> State:
    changed = (replace(each, **fields) if each.name == name else each for each in state.machines)
    return replace(state, machines=tuple(changed))


def _without_tokens(state: State, name: str) -> State:
    return replace(state, join_tokens=tuple(each for each in state.join_tokens if each.machine != name))
