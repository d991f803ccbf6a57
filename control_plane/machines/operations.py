"""The operations that place processes, record them in the metadata, and start them."""

from dataclasses import replace
from typing import Final, NamedTuple

from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.state.clusters.cluster_specs import check_instance_name, check_not_stopped, check_tier
from control_plane.state.clusters.networks import inherit_networks
from control_plane.state.models.core import Instance, Node
from control_plane.state.rules import begin_cluster, put_nodes
from control_plane.state.state import Rule, State, unchanged
from volume.limits import TIER_DEFAULT


class ClusterStartOptions(NamedTuple):
    """The options for starting a new cluster."""

    with_writer: bool = True
    port: int = 0
    finish: Rule = unchanged
    """Applied in the transaction in which the cluster gets its name."""


WITH_WRITER: Final = ClusterStartOptions()


async def start_instance(
    metadata: Metadata,
    machines: MachineRegistry,
    cluster: str,
    az: str = "",
    tier: int = TIER_DEFAULT,
    *,
    id: str = "",
    finish: Rule = unchanged,
    scaled: bool = False,
) -> Instance:
    """Place an instance, record it together with `finish`, and then start it."""
    async with machines.placement_lock:
        state = await metadata.state()
        check_tier(tier)
        if id:
            check_instance_name(state, id)

        def record(state: State) -> State:
            check_not_stopped(state, cluster)
            return finish(put_nodes(state, (), [placed]))

        check_not_stopped(state, cluster)
        spec = Instance(id, az, "", tier=tier, cluster=cluster, engine=state.engine_of(cluster))
        placed = replace(machines.place(spec, state.endpoints), is_new=True, scaled=scaled)
        await metadata.change(record)
    await machines.start([placed.id])
    return placed


async def start_cluster(
    metadata: Metadata,
    machines: MachineRegistry,
    name: str,
    fork: str,
    start: ClusterStartOptions = WITH_WRITER,
) -> str:
    """Turn the volume `fork` into a cluster, in one transaction.

    Returns its instance's name, if it has one.
    """
    async with machines.placement_lock:
        state, placed = await metadata.state(), None
        endpoints = machines.endpoints_for(name, start.port)
        if start.with_writer:
            spec = Instance("", "", "", cluster=name, engine=state.engine_of(fork))
            placed = replace(machines.place(spec, [*state.endpoints, *endpoints]), is_new=True)
        await metadata.change(
            lambda now: start.finish(
                inherit_networks(begin_cluster(now, fork, name, placed, endpoints), name)
            )
        )
    if placed is None:
        return ""
    await machines.start([placed.id])
    return placed.id


async def start_node(metadata: Metadata, machines: MachineRegistry, az: str) -> Node:
    """Record a new storage node on one of the metadata's machines, which then starts it."""
    async with machines.placement_lock:
        added = machines.place_node(await metadata.state(), az)
        await metadata.change(put_nodes, [added], [])
    await machines.start([added.id])
    return added
