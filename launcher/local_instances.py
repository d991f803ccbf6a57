"""The name, zone and addresses of the next db instance in a local cluster. Pure.

Every instance has its own loopback address, so all instances use the same ports (sixfold/layout.py).
"""

from collections.abc import Collection
from typing import Final

from launcher.local_cluster import ClusterSpec, LocalClusterError, ProcessSpec
from volume.database import EngineName
from volume.ids import MAIN_VOLUME
from volume.limits import TIER_USUAL

INSTANCES_MAX: Final = 16
CLONES_MAX: Final = 254


def next_instance(
    spec: ClusterSpec,
    az: str,
    tier: int = TIER_USUAL,
    cluster: str = MAIN_VOLUME,
    engine: EngineName | None = None,
) -> ProcessSpec:
    """One more instance of a cluster, with the first free name. Raises LocalClusterError if the cluster is full.

    `engine`: by default that of the cluster.
    """
    number, id = next_name(cluster, {process.id for process in spec.instances})
    network = f"127.0.{_network_of(spec, cluster)}"
    address, metrics, sql = (f"{network}.{10 + number}:{spec.base_port + offset}" for offset in (20, 40, 0))
    endpoint = "" if cluster == MAIN_VOLUME else f"{network}.1:{spec.base_port}"
    return ProcessSpec(
        id,
        "instance",
        az,
        address,
        metrics,
        sql,
        tier,
        cluster,
        endpoint=endpoint,
        engine=engine or spec.engine_of(cluster),
    )


def next_name(cluster: str, taken: Collection[str]) -> tuple[int, str]:
    """The number and the name of a cluster's next instance."""
    for number in range(1, INSTANCES_MAX + 1):
        if (id := f"db{number}" if cluster == MAIN_VOLUME else f"{cluster}-db{number}") not in taken:
            return number, id
    raise LocalClusterError(f"a cluster has up to {INSTANCES_MAX} instances: a writer and its readers")


def _network_of(spec: ClusterSpec, cluster: str) -> int:
    """The third number in the addresses of a cluster's instances: 0 for the first cluster, else the first free one."""
    if cluster == MAIN_VOLUME:
        return 0
    taken = {each.cluster: int(each.sql.split(".")[2]) for each in spec.instances}
    if cluster in taken:
        return taken[cluster]
    free = sorted(set(range(1, CLONES_MAX + 1)) - set(taken.values()))
    if not free:
        raise LocalClusterError(f"one machine has addresses for {CLONES_MAX} clones; delete one first")
    return free[0]


def emptiest_zone(spec: ClusterSpec, role: str, avoided: Collection[str] = ()) -> str:
    """The zone with the fewest processes of this role; one of `avoided` only if there is no other."""
    taken = [process.az for process in spec.of_role(role)]
    return min(spec.zones, key=lambda az: (az in avoided, taken.count(az), az))


def check_zone(spec: ClusterSpec, az: str | None) -> None:
    """Raises LocalClusterError if an operator has chosen a zone that does not exist."""
    if az is not None and az not in spec.zones:
        raise LocalClusterError(f"no zone is called {az!r}; there are {', '.join(spec.zones)}")
