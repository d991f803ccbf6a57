"""The address plan of a loopback deployment: each cluster has a network, and each instance a host in it.

placement_rules.py has the plan of a deployment that listens beyond loopback.
"""

import socket
from collections.abc import Collection, Sequence
from dataclasses import replace

from cluster.deployment_spec import DeploymentSpec
from cluster.operations import Kind
from cluster.processes import LOOPBACK, DesiredState
from cluster.routing.endpoint import READER_ENDPOINT, SAME_PORT_READER_ENDPOINT, WRITER_ENDPOINT, Endpoint
from cluster.routing.ports import FIRST_FREE_PORT, READER_PORT
from cluster.routing.released_addresses import owner_name
from control_plane.config import instance_of
from control_plane.machines.placement_rules import next_node, ports_of_processes
from control_plane.machines.process_rules import processes_of
from control_plane.state.addresses import released_in
from control_plane.state.clusters.cluster_specs import PORTS
from control_plane.state.clusters.operations import running
from control_plane.state.models.core import Instance, Node
from control_plane.state.state import State
from launcher.local_instances import INSTANCE_PORTS, check_zone, emptiest_zone, free_endpoint, next_instance
from runtime.network.addresses import PORT_MAX, host_and_port
from runtime.network.endpoint_network import is_reached_by_host
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


def endpoints_for(state: State, cluster: str, port: int) -> list[Endpoint]:
    port, taken = port or state.shared.base_port, _writer_endpoints(state.endpoints)
    host, present = host_and_port(taken.get(cluster) or _free_endpoint(state, cluster, taken.values()))
    wanted = endpoints_at(f"{host}:{port}", cluster)
    if port != present:
        new = {it.address for it in wanted} - {it.address for it in state.endpoints}
        _check_port(cluster, port, state.shared.base_port, new)
    return wanted


def _free_endpoint(state: State, cluster: str, taken: Collection[str]) -> str:
    """A temporary clone leaves the few hosts that a container publishes to the users' clusters."""
    released, owner = released_in(state), owner_name(cluster, WRITER_ENDPOINT)
    is_temporary = any((it.kind, it.cluster) == (Kind.TEMPORARY_CLONE, cluster) for it in running(state))
    return free_endpoint(
        _spec_of(state),
        taken,
        lambda host: (is_reached_by_host(host) == is_temporary, released.rank(host, owner)),
    )


def _check_port(cluster: str, port: int, base_port: int, addresses: set[str]) -> None:
    if cluster == MAIN_VOLUME:
        raise InvalidRequest("only `sixfold up --base-port` can change the port of main")
    if port not in PORTS or port - base_port in INSTANCE_PORTS:
        kept = " and ".join(str(base_port + each) for each in INSTANCE_PORTS)
        raise InvalidRequest(f"choose a port from {PORTS[0]} to {PORTS[-1]}, other than {kept}")
    for address in sorted(addresses):
        if not _is_free(address):
            raise InvalidRequest(f"{address} is in use by another program; choose another port")


def _is_free(address: str) -> bool:
    try:
        socket.create_server(host_and_port(address)).close()
    except OSError:
        return False
    return True


def place_instance(state: State, spec: Instance) -> Instance:
    local = _spec_of(state)
    check_zone(local, spec.az or None)
    faulty = {it.az for it in local.processes if it.wanted in (DesiredState.KILLED, DesiredState.PAUSED)}
    az = spec.az or emptiest_zone(local, faulty)
    endpoint = _writer_endpoints(state.endpoints).get(spec.cluster, "")
    process = next_instance(local, az, spec.tier, spec.cluster, spec.engine, id=spec.id, endpoint=endpoint)
    return replace(instance_of(process), machine=LOOPBACK)


def place_node(state: State, az: str) -> Node:
    """Other deployments share this host, so the node's two ports are probed."""
    machine, taken = state.machine(LOOPBACK), ports_of_processes(state)
    for port in range(machine.base_port + FIRST_FREE_PORT, PORT_MAX):
        if all(it not in taken and _is_free(machine.at_port(it)) for it in (port, port + 1)):
            return replace(next_node(state, az, [machine]), address=machine.at_port(port))
    raise InvalidRequest(f"no two free ports are left above the base port {machine.base_port}")


def _spec_of(state: State) -> DeploymentSpec:
    """`sixfold up` plans the first instances in cluster.json, with the same functions."""
    shared, processes = state.shared, tuple(processes_of(state, LOOPBACK))
    endpoint = state.machine(LOOPBACK).at(0)
    return DeploymentSpec("", 0, shared.base_port, endpoint, processes, copies=state.copies)


def _writer_endpoints(endpoints: Sequence[Endpoint]) -> dict[str, str]:
    return {each.cluster: each.address for each in endpoints if each.name == WRITER_ENDPOINT}


def endpoints_at(address: str, cluster: str) -> list[Endpoint]:
    """The endpoints of a cluster whose writer listens at this address."""
    host, port = host_and_port(address)
    addresses = {
        WRITER_ENDPOINT: address,
        READER_ENDPOINT: f"{host}:{port + READER_PORT}",
        SAME_PORT_READER_ENDPOINT: f"{host.rpartition('.')[0]}.2:{port}",
    }
    return [Endpoint(name, address, cluster=cluster) for name, address in addresses.items()]
