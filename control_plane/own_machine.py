"""The `Machines` of a local cluster: the control plane runs all processes itself."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from control_plane.config import instance_of
from control_plane.decisions.model import Instance
from launcher.local_cluster import ClusterSpec
from launcher.local_instances import check_zone, emptiest_zone, next_instance
from launcher.local_processes import LocalProcesses
from launcher.plan import Wanted
from proto import control_pb2 as pb
from runtime.addresses import host_and_port
from volume.endpoint import READER_ENDPOINT, WRITER_ENDPOINT, Endpoint
from volume.errors import InvalidRequest


class OwnMachine(LocalProcesses):
    placing = asyncio.Lock()

    def place(
        self, wish: Instance, instances: Sequence[Instance], endpoints: Sequence[Endpoint]
    ) -> tuple[Instance, list[Endpoint]]:
        spec = self.spec()
        check_zone(spec, wish.az or None)
        faulty = {process.az for process in spec.processes if process.wanted is not Wanted.RUNNING}
        process = next_instance(
            spec, wish.az or emptiest_zone(spec, "instance", faulty), wish.tier, wish.cluster, wish.engine
        )
        return replace(instance_of(process), machine="own"), endpoints_of(
            spec.with_process(process), wish.cluster
        )

    def start(self, instance: Instance) -> None:
        if not self.has("instance", instance.id):
            self.add(
                next_instance(self.spec(), instance.az, instance.tier, instance.cluster, instance.engine)
            )

    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply:
        raise InvalidRequest("this cluster listens on loopback, so no other machine can join it")


def endpoints_of(spec: ClusterSpec, cluster: str) -> list[Endpoint]:
    host, port = host_and_port(spec.endpoint_of(cluster))
    ports = {WRITER_ENDPOINT: port, READER_ENDPOINT: port + 1}
    return [Endpoint(name, f"{host}:{port}", cluster=cluster) for name, port in ports.items()]
