"""What the control plane asks of the machines that run processes: own_machine.py, fleet.py or joined_machines.py."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from control_plane.decisions.machine_places import next_node
from control_plane.decisions.model import NO_PROFILE, Instance, Node, Profile
from control_plane.decisions.profiles import check_instance_name, check_runs, check_tier
from control_plane.decisions.rules import begin_cluster, put_nodes
from control_plane.decisions.state import Rule, State, unchanged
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

    @property
    def first_port(self) -> int:
        """The port of clusters that have none of their own; 0 if no cluster can have one."""

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        """A cluster's endpoints beside those that exist. Raises InvalidRequest if it cannot have the port. Changes nothing."""

    def place(self, wish: Instance, instances: Sequence[Instance], endpoints: Sequence[Endpoint]) -> Instance:
        """Give an instance its machine and addresses beside those that exist, and a name if it has none. Changes nothing."""

    def start(self, instance: Instance, profile: Profile = NO_PROFILE) -> None:
        """Keep a placed instance running from now on, while its cluster's profile says so. Safe to repeat."""

    async def stop(self, ids: Sequence[str]) -> None:
        """End these instances cleanly, until `start`. Raises VolumeBusy if one does not end."""

    async def remove(self, id: str) -> None:
        """End a process and delete its folder, if it is one of these machines' processes."""

    def facts(self) -> list[ProcessFacts]:
        """Of the processes whose state is known. All others are judged by their answers."""

    def engine_lives(self, id: str) -> bool:
        """True unless every process of the instance's engine has certainly ended."""

    def is_gone(self, id: str) -> bool:
        """Has the instance's machine been silent for so long that nobody should wait for it?"""

    def heard(self) -> set[str]:
        """Those of the metadata's machines that answer."""

    def master_key_of(self, name: str) -> str:
        """The id of the master key that this machine has reported; empty if there is none."""

    def has(self, role: str, id: str) -> bool: ...
    def crashes(self) -> dict[str, int]: ...
    def wake(self) -> None: ...
    async def run(self) -> None: ...
    async def set_wanted(self, target: str, wanted: Wanted) -> list[str]: ...
    async def end_all(self) -> None: ...
    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply: ...


class Beginning(NamedTuple):
    """How a new cluster begins."""

    with_writer: bool = True
    port: int = 0
    finish: Rule = unchanged
    """Applied in the step in which the cluster gets its name."""


WITH_WRITER: Final = Beginning()


async def start_instance(
    metadata: Metadata,
    machines: Machines,
    cluster: str,
    az: str = "",
    tier: int = TIER_USUAL,
    *,
    id: str = "",
    finish: Rule = unchanged,
    scaled: bool = False,
) -> Instance:
    """Place an instance, record it together with `finish`, and then start it."""
    async with machines.placing:
        state = await metadata.state()
        check_tier(tier)
        if id:
            check_instance_name(state, id)

        def record(state: State) -> State:
            check_runs(state, cluster)
            return finish(put_nodes(state, (), [placed]))

        check_runs(state, cluster)
        wish = Instance(id, az, "", tier=tier, cluster=cluster, engine=state.engine_of(cluster))
        with _as_refusal():
            placed = replace(
                machines.place(wish, state.instances, state.endpoints), is_new=True, scaled=scaled
            )
        machines.start(placed, (await metadata.change(record)).profile(cluster))
        return placed


async def start_cluster(
    metadata: Metadata, machines: Machines, name: str, fork: str, start: Beginning = WITH_WRITER
) -> str:
    """Make a cluster of the volume `fork`, in one step. Returns the name of its instance, if it has one."""
    async with machines.placing:
        state, placed = await metadata.state(), None
        with _as_refusal():
            endpoints = machines.endpoints_for(name, start.port, state.endpoints)
            if start.with_writer:
                wish = Instance("", "", "", cluster=name, engine=state.engine_of(fork))
                placed = replace(
                    machines.place(wish, state.instances, [*state.endpoints, *endpoints]), is_new=True
                )
        state = await metadata.change(
            lambda now: start.finish(begin_cluster(now, fork, name, placed, endpoints))
        )
        if placed is None:
            return ""
        machines.start(placed, state.profile(name))
        return placed.id


async def start_node(metadata: Metadata, machines: Machines, az: str) -> Node:
    """Record one more storage node on one of the metadata's machines. That machine starts it."""
    async with machines.placing:
        added = next_node(await metadata.state(), az)
        await metadata.put_nodes([added], [])
        return added


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except LocalClusterError as error:
        raise InvalidRequest(str(error)) from error
