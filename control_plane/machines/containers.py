"""The adapter for `Control.ReportMachine`, which the machines of a deployment in containers call.

Each machine runs `python -m launcher`, and runs only instances. There may be no machine at all.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import count
from typing import Final

from cluster.processes import DesiredState
from cluster.routing.endpoint import READER_ENDPOINT, Endpoint
from control_plane.machines.placement_rules import machine_for
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import Machine
from control_plane.state.state import State
from launcher.data_directory import ProcessSpec
from proto import control_pb2 as pb
from proto.machines_pb2 import ReportRequest, Running
from runtime.clock import Clock
from runtime.network.addresses import host_and_port
from volume.errors import InvalidRequest, VolumeBusy
from volume.ids import MAIN_VOLUME

_WAIT_S: Final = 1.0
_FIRST_PORT: Final = 5500
"""The first port for a machine's instances. Each takes three ports: for SQL, for RPCs and for metrics."""

_NOT_LOCAL: Final = (
    "the processes of this deployment are managed externally: stop and start its containers or"
    " machines instead"
)


class ContainerMachines(MachineRegistry):
    """The registry of externally started machines. They do not join, and are known only from their reports."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        super().__init__(metadata, clock)
        self._machines: dict[str, Machine] = {}

    def _state(self) -> State:
        return replace(super()._state(), machines=tuple(self._machines[it] for it in sorted(self._machines)))

    def _processes_of(self, machine: str) -> list[ProcessSpec]:
        return [each for each in super()._processes_of(machine) if each.role == "instance"]

    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply:
        if not ((name := request.machine) and request.az and request.host):
            raise InvalidRequest("a machine needs a name, a zone and an address")

        def assigned() -> dict[str, ProcessSpec]:
            return {it.id: it for it in self._processes_of(name) if it.wanted is DesiredState.RUNNING}

        self._machines[name] = Machine(name, request.az, request.host, _FIRST_PORT)
        # Both messages have the same fields.
        running = [Running.FromString(each.SerializeToString()) for each in request.process]
        self.note(ReportRequest(machine=name, process=running))
        await self.changed.until(lambda: assigned().keys() != {each.id for each in running}, _WAIT_S)
        reply, fields = pb.ReportMachineReply(), ("az", "address", "sql", "tier", "cluster", "engine")
        for id, each in assigned().items():
            reply.wanted.add(instance=id, **{field: getattr(each, field) for field in fields})
        return reply

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        if port:
            raise InvalidRequest("on several machines, ports are assigned automatically: omit the port")
        for first in endpoints:
            if (first.cluster, first.name) == (MAIN_VOLUME, READER_ENDPOINT):
                host, port = host_and_port(first.address)
                port = _free_port(host, count(port + 1000), {each.address for each in endpoints})
                return [Endpoint(READER_ENDPOINT, f"{host}:{port}", cluster=cluster)]
        return []

    def _with_addresses(self, state: State, spec: Instance) -> Instance:
        if not (able := {name for name in self.heard() if spec.az in ("", self._machines[name].az)}):
            raise VolumeBusy(
                f"no machine is reachable in {spec.az or 'any zone'}: start one with `python -m launcher`"
            )
        machine = machine_for(state, spec, able)
        port = _free_port(machine.host, count(_FIRST_PORT, 3), {each.sql for each in state.instances})
        sql, address = f"{machine.host}:{port}", f"{machine.host}:{port + 1}"
        return replace(spec, az=machine.az, address=address, sql=sql, machine=machine.name)

    async def set_wanted(self, target: str, wanted: DesiredState) -> list[str]:
        raise InvalidRequest(_NOT_LOCAL)

    async def stop_all(self) -> None:
        raise InvalidRequest(_NOT_LOCAL)


def _free_port(host: str, ports: Iterable[int], taken: set[str]) -> int:
    return next(port for port in ports if f"{host}:{port}" not in taken)
