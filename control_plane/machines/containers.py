"""The `Machines` of a deployment in containers.

Each machine runs `python -m launcher`, and reports every second. There may be no machine at all.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import count
from typing import Final

from cluster.endpoint import READER_ENDPOINT, Endpoint
from cluster.processes import DesiredState, ProcessStatus
from control_plane.state.model import NO_PROFILE, ClusterSpec, Instance
from launcher.local_instances import check_room, next_name
from proto import control_pb2 as pb
from runtime.addresses import host_and_port
from runtime.clock import Clock
from volume.errors import InvalidRequest, VolumeBusy
from volume.ids import MAIN_VOLUME

_WAIT_S: Final = 1.0
_SILENT_S: Final = 3.0
_FIRST_PORT: Final = 5500
"""The first port for a machine's instances. Each takes three ports: for SQL, for RPCs and for metrics."""

_NOT_LOCAL: Final = (
    "the processes of this deployment are managed externally: stop and start its containers or"
    " machines instead"
)


class ContainerMachines:
    """The in-memory registry of externally started machines, on which the control plane places instances."""

    first_port = 0

    def __init__(self, clock: Clock) -> None:
        self.ending = False
        self.placing = asyncio.Lock()
        self._clock = clock
        self._wanted: dict[str, Instance] = {}
        self._reports: dict[str, tuple[pb.ReportMachineRequest, float]] = {}
        self._changed = asyncio.Event()

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        if port:
            raise InvalidRequest("on several machines, ports are assigned automatically: omit the port")
        for first in endpoints:
            if (first.cluster, first.name) == (MAIN_VOLUME, READER_ENDPOINT):
                host, port = host_and_port(first.address)
                port = _free_port(host, count(port + 1000), {each.address for each in endpoints})
                return [Endpoint(READER_ENDPOINT, f"{host}:{port}", cluster=cluster)]
        return []

    def place(self, spec: Instance, instances: Sequence[Instance], endpoints: Sequence[Endpoint]) -> Instance:
        if not (able := [each for each, _ in self._heard() if spec.az in ("", each.az)]):
            raise VolumeBusy(
                f"no machine is reachable in {spec.az or 'any zone'}: start one with `python -m launcher`"
            )
        zones = [each.az for each in instances if each.cluster == spec.cluster]
        chosen = min(able, key=lambda each: (zones.count(each.az), len(self._on(each.machine)), each.machine))
        check_room(len(zones))
        id = spec.id or next_name(spec.cluster, {each.id for each in instances})
        port = _free_port(chosen.host, count(_FIRST_PORT, 3), {each.sql for each in instances})
        sql, address = f"{chosen.host}:{port}", f"{chosen.host}:{port + 1}"
        return replace(spec, id=id, az=chosen.az, address=address, sql=sql, machine=chosen.machine)

    def start(self, instance: Instance, profile: ClusterSpec = NO_PROFILE) -> None:
        if profile.runs and not instance.leaving:
            self._wanted[instance.id] = instance
            self.wake()

    async def stop(self, ids: Sequence[str]) -> None:
        """Stop the instances. An unreachable machine stops them when it reconnects."""
        for id in ids:
            self._wanted.pop(id, None)
        self.wake()
        give_up_s = self._clock.monotonic() + _SILENT_S
        while left := [each.id for report, _ in self._heard() for each in report.process if each.id in ids]:
            if self._clock.monotonic() > give_up_s:
                raise VolumeBusy(f"cannot stop {left[0]}: its process has not exited yet; try again")
            await self._clock.sleep(_WAIT_S / 20)

    async def remove(self, id: str) -> None:
        await self.stop([id])

    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply:
        if not (request.machine and request.az and request.host):
            raise InvalidRequest("a machine needs a name, a zone and an address")
        self._reports[request.machine] = request, self._clock.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_S):
                while {each.id for each in request.process} == {
                    each.id for each in self._on(request.machine)
                }:
                    self._changed.clear()
                    await self._changed.wait()
        reply = pb.ReportMachineReply()
        for each in self._on(request.machine):
            reply.wanted.add(
                instance=each.id,
                az=each.az,
                address=each.address,
                sql=each.sql,
                tier=each.tier,
                cluster=each.cluster,
                engine=each.engine,
            )
        return reply

    def facts(self) -> list[ProcessStatus]:
        return [
            ProcessStatus(
                *(each.id, "instance", report.az, self._wanted[each.id].address, DesiredState.RUNNING),
                *(each.pid or None, each.paused, each.age_s + ago_s, each.crashes),
                last_exit=each.last_exit,
            )
            for report, ago_s in self._heard()
            for each in report.process
            if each.id in self._wanted
        ]

    def engine_lives(self, id: str) -> bool:
        return True  # a report may be stale, so a new writer waits for the old one's response or lease

    def is_gone(self, id: str) -> bool:
        return False

    def heard(self) -> set[str]:
        return set()

    def master_key_of(self, name: str) -> str:
        return ""

    def has(self, role: str, id: str) -> bool:
        return role == "instance" and id in self._wanted

    def crashes(self) -> dict[str, int]:
        return {each.id: each.crashes for each in self.facts()}

    def wake(self) -> None:
        self._changed.set()

    async def run(self) -> None:
        """Do nothing: the machines restart their processes themselves."""

    async def set_wanted(self, target: str, wanted: DesiredState) -> list[str]:
        raise InvalidRequest(_NOT_LOCAL)

    async def stop_all(self) -> None:
        raise InvalidRequest(_NOT_LOCAL)

    def _heard(self) -> list[tuple[pb.ReportMachineRequest, float]]:
        """Return the last report of each reachable machine, with its age."""
        now_s = self._clock.monotonic()
        return [(report, now_s - at_s) for report, at_s in self._reports.values() if now_s - at_s < _SILENT_S]

    def _on(self, machine: str) -> list[Instance]:
        return [each for each in self._wanted.values() if each.machine == machine]


def _free_port(host: str, ports: Iterable[int], taken: set[str]) -> int:
    return next(port for port in ports if f"{host}:{port}" not in taken)
