"""The control plane's interface for running processes, and the operations that place and start them."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from cluster.endpoint import Endpoint
from cluster.processes import DesiredState, ProcessStatus
from control_plane.machines.placement_rules import next_node
from control_plane.metadata.metadata import Metadata
from control_plane.state import rules
from control_plane.state.cluster_specs import check_instance_name, check_runs, check_tier
from control_plane.state.model import NO_PROFILE, ClusterSpec, Instance, Node
from control_plane.state.rules import begin_cluster, put_nodes
from control_plane.state.state import Rule, State, unchanged
from launcher.data_directory import LocalClusterError
from proto import control_pb2 as pb
from volume.errors import InvalidRequest
from volume.limits import TIER_USUAL


class Machines(Protocol):
    """A way to run processes. loopback.py, registry.py and containers.py implement it."""

    ending: bool
    """True while an operator is stopping the deployment."""
    placing: asyncio.Lock

    @property
    def first_port(self) -> int:
        """The port of clusters that have none of their own; 0 if there is no such shared port."""

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        """Plan a cluster's endpoints beside the existing ones.

        Raises InvalidRequest if the port is unavailable.
        """

    def place(self, spec: Instance, instances: Sequence[Instance], endpoints: Sequence[Endpoint]) -> Instance:
        """Plan an instance's machine and addresses, and its name if it has none. Changes nothing."""

    def start(self, instance: Instance, profile: ClusterSpec = NO_PROFILE) -> None:
        """Keep a placed instance running from now on, while its cluster's spec says so. Idempotent."""

    async def stop(self, ids: Sequence[str]) -> None:
        """Shut these instances down cleanly, until `start`. Raises VolumeBusy if one does not exit."""

    async def remove(self, id: str) -> None:
        """Stop a process and delete its directory, if these machines run it."""

    def facts(self) -> list[ProcessStatus]:
        """Return the processes whose state is known. All others are judged by their responses."""

    def engine_lives(self, id: str) -> bool:
        """Return True unless every process of the instance's engine has certainly exited."""

    def is_gone(self, id: str) -> bool:
        """Has the instance's machine been unreachable for so long that nothing should wait for it?"""

    def heard(self) -> set[str]:
        """Return the machines in the metadata that are reporting."""

    def master_key_of(self, name: str) -> str:
        """The id of the master key that this machine has reported; empty if there is none."""

    def has(self, role: str, id: str) -> bool: ...
    def crashes(self) -> dict[str, int]: ...
    def wake(self) -> None: ...
    async def run(self) -> None: ...
    async def set_wanted(self, target: str, wanted: DesiredState) -> list[str]: ...
    async def stop_all(self) -> None: ...
    async def report_machine(self, request: pb.ReportMachineRequest) -> pb.ReportMachineReply: ...


class ClusterStartOptions(NamedTuple):
    """The options for starting a new cluster."""

    with_writer: bool = True
    port: int = 0
    finish: Rule = unchanged
    """Applied in the transaction in which the cluster gets its name."""


WITH_WRITER: Final = ClusterStartOptions()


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
        spec = Instance(id, az, "", tier=tier, cluster=cluster, engine=state.engine_of(cluster))
        with _as_refusal():
            placed = replace(
                machines.place(spec, state.instances, state.endpoints), is_new=True, scaled=scaled
            )
        machines.start(placed, (await metadata.change(record)).profile(cluster))
        return placed


async def start_cluster(
    metadata: Metadata, machines: Machines, name: str, fork: str, start: ClusterStartOptions = WITH_WRITER
) -> str:
    """Turn the volume `fork` into a cluster, in one transaction.

    Returns its instance's name, if it has one.
    """
    async with machines.placing:
        state, placed = await metadata.state(), None
        with _as_refusal():
            endpoints = machines.endpoints_for(name, start.port, state.endpoints)
            if start.with_writer:
                spec = Instance("", "", "", cluster=name, engine=state.engine_of(fork))
                placed = replace(
                    machines.place(spec, state.instances, [*state.endpoints, *endpoints]), is_new=True
                )
        state = await metadata.change(
            lambda now: start.finish(begin_cluster(now, fork, name, placed, endpoints))
        )
        if placed is None:
            return ""
        machines.start(placed, state.profile(name))
        return placed.id


async def start_node(metadata: Metadata, machines: Machines, az: str) -> Node:
    """Record a new storage node on one of the metadata's machines, which then starts it."""
    async with machines.placing:
        added = next_node(await metadata.state(), az)
        await metadata.change(rules.put_nodes, [added], [])
        return added


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except LocalClusterError as error:
        raise InvalidRequest(str(error)) from error
