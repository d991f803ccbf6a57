"""The `Machines` of a loopback deployment, in which the control plane runs all processes itself."""

import asyncio
import socket
from collections.abc import Sequence
from dataclasses import replace

from cluster.endpoint import READER_ENDPOINT, SAME_PORT_READER_ENDPOINT, WRITER_ENDPOINT, Endpoint
from cluster.processes import DesiredState
from control_plane.config import instance_of
from control_plane.state.cluster_specs import PORTS
from control_plane.state.model import NO_PROFILE, ClusterSpec, Instance
from launcher.data_directory import DeploymentSpec, ProcessSpec
from launcher.local_instances import (
    OWN_PORTS,
    check_zone,
    emptiest_zone,
    free_endpoint,
    instance_at,
    next_instance,
)
from launcher.local_processes import ProcessSupervisor
from proto import control_pb2 as pb
from runtime.addresses import host_and_port
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


class LoopbackMachine(ProcessSupervisor):
    """The local process supervisor, extended by the placement of instances and endpoints."""

    placing = asyncio.Lock()

    @property
    def first_port(self) -> int:
        return self.spec().base_port

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        port = port or self.first_port
        taken = {each.cluster: each.address for each in endpoints if each.name == WRITER_ENDPOINT}
        host, present = host_and_port(taken.get(cluster) or free_endpoint(self.spec(), taken.values()))
        wanted = endpoints_at(f"{host}:{port}", cluster)
        if port != present:
            self._check_port(cluster, port, {it.address for it in wanted} - {it.address for it in endpoints})
        return wanted

    def _check_port(self, cluster: str, port: int, addresses: set[str]) -> None:
        if cluster == MAIN_VOLUME:
            raise InvalidRequest("only `sixfold up --base-port` can change the port of main")
        if port not in PORTS or port - self.first_port in OWN_PORTS:
            kept = " and ".join(str(self.first_port + each) for each in OWN_PORTS)
            raise InvalidRequest(f"choose a port from {PORTS[0]} to {PORTS[-1]}, other than {kept}")
        for address in sorted(addresses):
            try:
                socket.create_server(host_and_port(address)).close()
            except OSError as error:
                raise InvalidRequest(
                    f"{address} is in use by another program; choose another port"
                ) from error

    def place(self, wish: Instance, instances: Sequence[Instance], endpoints: Sequence[Endpoint]) -> Instance:
        spec = self.spec()
        check_zone(spec, wish.az or None)
        if wish.id and (spec.matching(wish.id) or self._folder.data_dir(wish.id).exists()):
            raise InvalidRequest(f"{self._folder.data_dir(wish.id)} already exists; choose another name")
        faulty = {
            each.az for each in spec.processes if each.wanted in (DesiredState.KILLED, DesiredState.PAUSED)
        }
        own = (it.address for it in endpoints if (it.cluster, it.name) == (wish.cluster, WRITER_ENDPOINT))
        az = wish.az or emptiest_zone(spec, "instance", faulty)
        process = next_instance(
            spec, az, wish.tier, wish.cluster, wish.engine, id=wish.id, endpoint=next(own, "")
        )
        return replace(instance_of(process), machine="own")

    def start(self, instance: Instance, profile: ClusterSpec = NO_PROFILE) -> None:
        if _with_instance(self.spec(), instance, profile) != self.spec():
            self._change(lambda spec: _with_instance(spec, instance, profile))

    def is_gone(self, id: str) -> bool:
        return False

    def heard(self) -> set[str]:
        return set()

    def master_key_of(self, name: str) -> str:
        return ""

    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply:
        raise InvalidRequest("this deployment listens only on loopback, so no other machine can join it")


def _with_instance(spec: DeploymentSpec, instance: Instance, profile: ClusterSpec) -> DeploymentSpec:
    """Return the spec with the instance as the metadata has it. A killed or frozen process stays so."""
    port = profile.port or spec.base_port
    if not spec.matching(instance.id):
        host = host_and_port(instance.sql)[0]
        spec = spec.with_process(
            instance_at(spec, instance.id, instance.az, host, port, instance.cluster, instance.engine)
        )
    process = replace(spec.process(instance.id), tier=instance.tier)
    if instance.leaving or not profile.runs:
        process = replace(process, wanted=DesiredState.STOPPED)
    elif process.wanted is DesiredState.STOPPED:
        process = replace(process, wanted=DesiredState.RUNNING)
    return spec.with_changed(_on_port(process, port) if process.endpoint else process)


def _on_port(process: ProcessSpec, port: int) -> ProcessSpec:
    sql, endpoint = (f"{host_and_port(each)[0]}:{port}" for each in (process.sql, process.endpoint))
    return replace(process, sql=sql, endpoint=endpoint)


def endpoints_at(address: str, cluster: str) -> list[Endpoint]:
    """The endpoints of a cluster whose writer listens at this address."""
    host, port = host_and_port(address)
    addresses = {
        WRITER_ENDPOINT: address,
        READER_ENDPOINT: f"{host}:{port + 1}",
        SAME_PORT_READER_ENDPOINT: f"{host.rpartition('.')[0]}.2:{port}",
    }
    return [Endpoint(name, address, cluster=cluster) for name, address in addresses.items()]
