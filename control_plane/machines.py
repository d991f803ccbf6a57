"""What the control plane asks of the machines that run processes: own_machine.py, or joined_machines.py."""

import asyncio
from collections.abc import Sequence
from typing import Protocol

from control_plane.decisions.model import Instance
from control_plane.metadata.metadata import Metadata
from launcher.local_cluster import LocalClusterError
from launcher.plan import ProcessFacts, Wanted
from proto import control_pb2 as pb
from volume.endpoint import Endpoint
from volume.errors import InvalidRequest
from volume.limits import TIER_USUAL


class Machines(Protocol):
    ending: bool
    """An operator stops the cluster."""
    placing: asyncio.Lock

    def place(
        self, wish: Instance, instances: Sequence[Instance], endpoints: Sequence[Endpoint]
    ) -> tuple[Instance, list[Endpoint]]:
        """Give an instance its name, machine and addresses, beside those that exist. Also returns the endpoints that its
        cluster gets if the cluster is new. Changes nothing."""

    def start(self, instance: Instance) -> None:
        """Keep a placed instance running from now on. Safe to repeat."""

    async def remove(self, id: str) -> None:
        """End a process and delete its folder, if it is one of these machines' processes."""

    def facts(self) -> list[ProcessFacts]:
        """Of the processes whose state is known. All others are judged by their answers."""

    def engine_lives(self, id: str) -> bool:
        """True unless every process of the instance's engine has certainly ended."""

    def has(self, role: str, id: str) -> bool: ...
    def crashes(self) -> dict[str, int]: ...
    def wake(self) -> None: ...
    async def run(self) -> None: ...
    async def set_wanted(self, target: str, wanted: Wanted) -> list[str]: ...
    async def end_all(self) -> None: ...
    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply: ...


async def start_instance(
    metadata: Metadata, machines: Machines, cluster: str, az: str = "", tier: int = TIER_USUAL, fork: str = ""
) -> Instance:
    """Place an instance, record it, and then start it. `fork`: the volume that becomes this new cluster in the same step."""
    async with machines.placing:
        engine = (await metadata.state()).engine_of(fork or cluster)
        wish = Instance("", az, "", tier=tier, cluster=cluster, engine=engine)
        try:
            placed, endpoints = machines.place(wish, await metadata.instances(), await metadata.endpoints())
        except LocalClusterError as error:
            raise InvalidRequest(str(error)) from error
        if fork:
            await metadata.begin_cluster(fork, cluster, placed, endpoints)
        else:
            await metadata.put_nodes([], [placed])
        machines.start(placed)
        return placed
