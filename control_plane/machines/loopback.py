"""A loopback deployment: one machine, whose agent runs in the control plane's process.

The registry calls that agent's supervisor directly, so a dead writer is noticed at once. Kills and freezes are
kept in cluster.json and not in the metadata, because `sixfold faults kill` also works without a control plane.
"""

import socket
from collections.abc import Collection, Sequence
from dataclasses import replace

from cluster.operations import Kind
from cluster.processes import DesiredState, ProcessStatus
from cluster.routing.endpoint import READER_ENDPOINT, SAME_PORT_READER_ENDPOINT, WRITER_ENDPOINT, Endpoint
from cluster.routing.ports import READER_PORT
from cluster.routing.released_addresses import owner_name
from control_plane.config import instance_of
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.state.addresses import released_in
from control_plane.state.clusters.cluster_specs import PORTS
from control_plane.state.clusters.operations import running
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import LOOPBACK, Machine
from control_plane.state.state import State
from launcher.assignment import with_local_fields
from launcher.data_directory import DeploymentSpec
from launcher.local_instances import INSTANCE_PORTS, check_zone, emptiest_zone, free_endpoint, next_instance
from launcher.local_processes import ProcessSupervisor
from runtime.clock import Clock
from runtime.network.addresses import host_and_port
from runtime.network.endpoint_network import is_reached_by_host
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


class LoopbackMachine(MachineRegistry):
    """The registry of a loopback deployment."""

    def __init__(self, metadata: Metadata, clock: Clock, supervisor: ProcessSupervisor) -> None:
        super().__init__(metadata, clock)
        self._supervisor = supervisor

    def _state(self) -> State:
        return replace(super()._state(), machines=(Machine(LOOPBACK, "", "127.0.0.1", self.default_port),))

    # The agent

    def start(self, ids: Collection[str]) -> None:
        if self._with_assigned(spec := self._supervisor.spec(), ids) != spec:
            self._supervisor.change(lambda spec: self._with_assigned(spec, ids))

    def _with_assigned(self, spec: DeploymentSpec, ids: Collection[str]) -> DeploymentSpec:
        """Return cluster.json with these processes as the metadata has them."""
        listed = {each.id: each for each in spec.processes}
        endpoints = _writer_endpoints(self._metadata.known.endpoints) | {MAIN_VOLUME: ""}
        encrypted = {each.name for each in self._metadata.known.volumes() if each.encrypted}
        for each in self._processes_of(LOOPBACK):
            if each.id in ids:
                process = with_local_fields(each, listed.get(each.id), keeps_fault=True)
                process = replace(process, endpoint=endpoints.get(each.cluster, ""))
                process = replace(process, encrypted=each.role == "instance" and each.cluster in encrypted)
                spec = spec.with_changed(process) if each.id in listed else spec.with_process(process)
        return spec

    async def stop(self, ids: Sequence[str]) -> None:
        await self._supervisor.stop(ids)
        await self.store_warnings()

    async def remove(self, id: str) -> None:
        await self._supervisor.remove(id)

    async def set_wanted(self, target: str, wanted: DesiredState) -> list[str]:
        return await self._supervisor.set_wanted(target, wanted)

    async def stop_all(self) -> None:
        self.is_stopping = True
        await self._supervisor.stop_all()
        await self.store_warnings()

    async def run(self) -> None:
        await self._supervisor.run()

    def wake(self) -> None:
        self._supervisor.wake()

    def statuses(self) -> list[ProcessStatus]:
        return self._supervisor.statuses()

    def crashes(self) -> dict[str, int]:
        return self._supervisor.crashes()

    def may_engine_be_alive(self, id: str) -> bool:
        return self._supervisor.may_engine_be_alive(id)

    def has(self, role: str, id: str) -> bool:
        """Also True for a node that `sixfold nodes add` has just listed, and after an interrupted removal."""
        return super().has(role, id) or self._supervisor.has(role, id)

    # The address plan

    @property
    def default_port(self) -> int:
        return self._metadata.known.shared.base_port

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        port = port or self.default_port
        taken = _writer_endpoints(endpoints)
        host, present = host_and_port(taken.get(cluster) or self._free_endpoint(cluster, taken.values()))
        wanted = endpoints_at(f"{host}:{port}", cluster)
        if port != present:
            self._check_port(cluster, port, {it.address for it in wanted} - {it.address for it in endpoints})
        return wanted

    def _free_endpoint(self, cluster: str, taken: Collection[str]) -> str:
        """A temporary clone leaves the few hosts that a container publishes to the users' clusters."""
        state = self._metadata.known
        released, owner = released_in(state), owner_name(cluster, WRITER_ENDPOINT)
        is_temporary = any((it.kind, it.cluster) == (Kind.TEMPORARY_CLONE, cluster) for it in running(state))
        return free_endpoint(
            self._supervisor.spec(),
            taken,
            lambda host: (is_reached_by_host(host) == is_temporary, released.rank(host, owner)),
        )

    def _check_port(self, cluster: str, port: int, addresses: set[str]) -> None:
        if cluster == MAIN_VOLUME:
            raise InvalidRequest("only `sixfold up --base-port` can change the port of main")
        if port not in PORTS or port - self.default_port in INSTANCE_PORTS:
            kept = " and ".join(str(self.default_port + each) for each in INSTANCE_PORTS)
            raise InvalidRequest(f"choose a port from {PORTS[0]} to {PORTS[-1]}, other than {kept}")
        for address in sorted(addresses):
            try:
                socket.create_server(host_and_port(address)).close()
            except OSError as error:
                raise InvalidRequest(
                    f"{address} is in use by another program; choose another port"
                ) from error

    def place(self, spec: Instance, endpoints: Sequence[Endpoint]) -> Instance:
        recorded = {each.id for each in self._metadata.known.instances}
        local = self._with_assigned(self._supervisor.spec(), recorded)
        check_zone(local, spec.az or None)
        folder = self._supervisor.folder.data_dir(spec.id)
        if spec.id and (local.matching(spec.id) or folder.exists()):
            raise InvalidRequest(f"{folder} already exists; choose another name")
        faulty = {it.az for it in local.processes if it.wanted in (DesiredState.KILLED, DesiredState.PAUSED)}
        az = spec.az or emptiest_zone(local, "instance", faulty)
        endpoint = _writer_endpoints(endpoints).get(spec.cluster, "")
        process = next_instance(
            local, az, spec.tier, spec.cluster, spec.engine, id=spec.id, endpoint=endpoint
        )
        return replace(instance_of(process), machine=LOOPBACK)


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
