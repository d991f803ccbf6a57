"""Has the machines of a cluster download engine binaries, while its instances keep serving."""

import asyncio
from collections.abc import Iterable

from cluster.engines.software import Download, Software
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import Instance
from volume.errors import VolumeError


async def fetch_everywhere(
    rpc_clients: RpcClients, instances: Iterable[Instance], software: Software
) -> Download:
    """Start the download at each instance, and return the progress within a few seconds. Repeat until it is done."""

    async def fetch(instance: Instance) -> Download:
        try:
            found = await rpc_clients.fetch(instance.address, software)
        except VolumeError as error:
            found = Download(problem=f"it does not answer ({error})")
        return found._replace(problem=found.problem and f"{instance.id}: {found.problem}")

    downloads = await asyncio.gather(*map(fetch, instances))
    return Download(
        all(each.done for each in downloads),
        next((each.problem for each in downloads if each.problem), ""),
        next((each.release for each in downloads), ""),
    )
