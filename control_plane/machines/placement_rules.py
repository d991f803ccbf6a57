"""Assigns machines and ports to processes and endpoints. Pure.

A machine uses the fixed ports of cluster/routing/ports.py.
Other ports are the lowest free ones above them, except that clients' ports are reused last.
Every machine listens on the ports of all endpoints; the metadata
advertises one machine's host for them.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from cluster.routing.endpoint import READER_ENDPOINT, WRITER_ENDPOINT, Endpoint
from cluster.routing.ports import (
    FIREWALL_PORTS,
    FIRST_FREE_PORT,
    FIXED_PORTS,
    READER_PORT,
    STORAGE_PORTS,
    metrics_port,
)
from cluster.routing.released_addresses import owner_name
from control_plane.state.addresses import released_in
from control_plane.state.models.core import Instance, Node, NodeId
from control_plane.state.models.machines import Machine
from control_plane.state.rules import put_nodes
from control_plane.state.state import State
from volume.errors import InvalidRequest, VolumeBusy
from volume.ids import ZONE_NAMES

_PORTS_END: Final = 65536


def port_of(address: str) -> int:
    if not (port := address.rpartition(":")[2]).isdecimal():
        raise InvalidRequest(f"{address[:80]!r} is not HOST:PORT")
    return int(port)


def metrics_of(machine: Machine, address: str) -> str:
    """Return the metrics address of the process that listens at this address."""
    host, port = address.rpartition(":")[0], port_of(address)
    return f"{host}:{machine.base_port + metrics_port(port - machine.base_port)}"


def ports_of_processes(state: State, machine: str = "") -> set[int]:
    """The ports that processes may use on this machine; without a name, on any machine."""
    taken = {state.shared.base_port + offset for offset in FIXED_PORTS}
    processes: list[Node | Instance] = [*state.nodes, *state.instances]
    for each in processes:
        if each.machine and machine in ("", each.machine):
            taken |= {port_of(each.address), port_of(each.address) + 1}
            if isinstance(each, Instance):
                taken.add(port_of(each.sql))
    return taken


def free_ports(state: State, count: int, machine: str = "") -> int:
    """Return the first of `count` consecutive free ports."""
    for port in _free_ranges(state, count, machine, _PORTS_END):
        return port
    raise InvalidRequest(f"no port is left above the base port {state.shared.base_port}")


def ports_for(state: State, owners: Sequence[str], machine: str = "") -> int:
    """Like `free_ports`, with one port for each owner (cluster/routing/released_addresses.py)."""
    released, end = released_in(state), min(state.shared.base_port + FIREWALL_PORTS, _PORTS_END)

    def rank(first: int) -> int:
        return max(released.rank(str(port), owner) for port, owner in enumerate(owners, first))

    best = min(_free_ranges(state, len(owners), machine, end), key=rank, default=0)
    return best or free_ports(state, len(owners), machine)


def _free_ranges(state: State, count: int, machine: str, end: int) -> Iterator[int]:
    taken = ports_of_processes(state, machine) | {port_of(each.address) for each in state.endpoints}
    firsts = range(state.shared.base_port + FIRST_FREE_PORT, end - count + 1)
    return (port for port in firsts if taken.isdisjoint(range(port, port + count)))


def eligible_machines(state: State, az: str) -> list[Machine]:
    """Return the machines for a zone's processes: the zone's own, or all others while it has none."""
    staying = [each for each in state.machines if each.is_schedulable]
    return [each for each in staying if each.az == az] or staying


def is_misplaced(state: State, process: Node | Instance) -> bool:
    """Is the process on a leaving machine, or outside its zone although that zone has a machine now?"""
    return bool(process.machine) and all(
        each.name != process.machine for each in eligible_machines(state, process.az)
    )


def check_zone(state: State, az: str) -> None:
    if az not in (zones := sorted({*ZONE_NAMES, *(each.az for each in state.nodes)})):
        raise InvalidRequest(f"unknown zone {az[:80]!r}; choose one of {', '.join(zones)}")


# Storage nodes


def node_on(state: State, node: Node, machine: Machine) -> Node:
    taken = {each.address for each in state.nodes}
    usual = (machine.at(offset) for offset in STORAGE_PORTS if machine.at(offset) not in taken)
    address = next(usual, "") or machine.at_port(free_ports(state, 2, machine.name))
    return replace(node, address=address, machine=machine.name)


def next_node(state: State, az: str = "", among: Sequence[Machine] = ()) -> Node:
    """Plan a storage node: by default in the zone with the fewest, on its machine with the fewest."""
    in_zone = Counter(each.az for each in state.nodes)
    az = az or min(in_zone, key=lambda each: (in_zone[each], each))
    check_zone(state, az)
    on = Counter(each.machine for each in state.nodes)
    machine = min(among or eligible_machines(state, az), key=lambda each: on[each.name])
    numbers = (int(each.id[1:]) for each in state.nodes if each.id[0] == "s" and each.id[1:].isdecimal())
    return node_on(state, Node(NodeId(f"s{max(numbers, default=0) + 1}"), az, ""), machine)


def with_node(state: State, az: str, among: Sequence[Machine] = ()) -> State:
    return put_nodes(state, [next_node(state, az, among)], ())


# Instances


def instance_on(state: State, instance: Instance, machine: Machine) -> Instance:
    port = ports_for(state, 3 * [owner_name(instance.cluster)], machine.name)
    sql, address = machine.at_port(port), machine.at_port(port + 1)
    return replace(instance, az=instance.az or machine.az, address=address, sql=sql, machine=machine.name)


def machine_for(state: State, spec: Instance, reporting: Collection[str]) -> Machine:
    """Choose the reachable machine with the fewest instances of the cluster, by zone and then by machine."""
    if not (able := [each for each in eligible_machines(state, spec.az) if each.name in reporting]):
        raise VolumeBusy(f"no machine is reachable in {spec.az or 'any zone'}; `sixfold status` lists them")
    held = {each.process for each in state.overrides}
    faulty = {each.machine for each in state.instances if each.id in held}
    others = [each for each in state.instances if each.id != spec.id]
    siblings = [each for each in others if each.cluster == spec.cluster]
    return min(
        able,
        key=lambda machine: (
            machine.name in faulty,
            sum(each.az == machine.az for each in siblings),
            sum(each.machine == machine.name for each in siblings),
            sum(each.machine == machine.name for each in others),
        ),
    )


# Endpoints


def advertised_machine(state: State, gone: Collection[str] = ()) -> Machine:
    """Return the machine that the endpoints advertise. It changes only if it leaves or is gone."""
    addresses = {each.address for each in state.endpoints}
    return min(
        state.present_machines(),
        key=lambda each: (not each.is_schedulable, each.name in gone, each.at(0) not in addresses),
    )


def endpoints_for(state: State, cluster: str, port: int) -> list[Endpoint]:
    """Return a cluster's two built-in endpoints, on this port and the next one. Port 0 picks free ports."""
    port = port or ports_for(state, [owner_name(cluster, it) for it in (WRITER_ENDPOINT, READER_ENDPOINT)])
    built_in = {WRITER_ENDPOINT: port, READER_ENDPOINT: port + READER_PORT}
    return [
        endpoint_at(state, Endpoint(name, "", cluster=cluster), at, built_in) for name, at in built_in.items()
    ]


def endpoint_at(state: State, endpoint: Endpoint, port: int, replaced: Collection[str] = ()) -> Endpoint:
    """Return the endpoint on this port, or raise InvalidRequest if the port is taken.

    `replaced` names the cluster's endpoints that give up their ports.
    """
    own = {(endpoint.cluster, name) for name in (endpoint.name, *replaced)}
    others = {port_of(each.address) for each in state.endpoints if (each.cluster, each.name) not in own}
    if port in others | ports_of_processes(state):
        raise InvalidRequest(
            f"port {port} is in use: on several machines each endpoint needs its own port. {free_ports(state, 2)}"
            " and the next port are free"
        )
    return replace(endpoint, address=advertised_machine(state).at_port(port))
