"""Chooses the name, zone and addresses of the next instance of a loopback deployment. Pure.

Every instance has its own loopback address, so all instances use the same ports (cluster/routing/ports.py).
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from itertools import count
from typing import Final

from cluster.deployment_spec import DeploymentSpec, ProcessSpec
from cluster.engine import EngineName
from cluster.routing.ports import INSTANCE_METRICS_PORT, INSTANCE_PORT
from runtime.network.addresses import host_and_port
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME
from volume.limits import TIER_DEFAULT

_NAME_LENGTH_MAX: Final = 63
"""An instance's name is also a DNS label, a certificate's common name, and an `application_name`."""

INSTANCES_MAX: Final = 16
CLONES_MAX: Final = 254

INSTANCE_PORTS: Final = (INSTANCE_PORT, INSTANCE_METRICS_PORT)
"""An instance's ports for RPCs and for metrics, as offsets from the base port."""


def next_instance(
    spec: DeploymentSpec,
    az: str,
    tier: int = TIER_DEFAULT,
    cluster: str = MAIN_VOLUME,
    engine: EngineName | None = None,
    *,
    id: str = "",
    endpoint: str = "",
) -> ProcessSpec:
    """Plan a new instance of a cluster, on the first free host.

    By default it has the first free name, and the cluster's engine and endpoint. Raises InvalidRequest if
    the cluster is full.
    """
    others = spec.instances_of(cluster)
    check_instance_limit(len(others))
    if not endpoint:
        endpoint = spec.endpoint_of(cluster) if others or cluster == MAIN_VOLUME else free_endpoint(spec, ())
    host, port = host_and_port(endpoint)
    taken = {host_and_port(each.sql)[0] for each in others}
    host = next(it for number in count(11) if (it := f"{_network(host)}.{number}") not in taken)
    id = id or next_name(cluster, {process.id for process in spec.processes})
    address, metrics = (f"{host}:{spec.base_port + offset}" for offset in INSTANCE_PORTS)
    process = ProcessSpec(id, "instance", az, address, metrics, f"{host}:{port}", tier, cluster)
    endpoint = "" if cluster == MAIN_VOLUME else f"{_network(host)}.1:{port}"
    return replace(process, endpoint=endpoint, engine=engine or spec.engine_of(cluster))


def check_instance_limit(instances: int) -> None:
    """Raises InvalidRequest if a cluster with so many instances is full."""
    if instances >= INSTANCES_MAX:
        raise InvalidRequest(f"a cluster can have at most {INSTANCES_MAX} instances, including the writer")


def next_name(cluster: str, taken: Collection[str]) -> str:
    """Return an unused instance name. A long cluster name is truncated."""
    prefix, word = ("", "db") if cluster == MAIN_VOLUME else (cluster, "-db")
    suffixes = (f"{word}{number}" for number in count(1))
    return next(id for it in suffixes if (id := prefix[: _NAME_LENGTH_MAX - len(it)] + it) not in taken)


def free_endpoint(
    spec: DeploymentSpec, endpoints: Iterable[str], rank: Callable[[str], tuple[int, ...]] = lambda _: ()
) -> str:
    """The cluster endpoint of a new clone, in a network that no instance and none of these endpoints uses.

    It has the first host of the lowest rank.
    """
    taken = {_network(each) for each in (*endpoints, *(each.sql for each in spec.instances))}
    hosts = (f"127.0.{number}.1" for number in range(1, CLONES_MAX + 1))
    if free := [each for each in hosts if _network(each) not in taken]:
        return f"{min(free, key=rank)}:{spec.base_port}"
    raise InvalidRequest(
        f"a deployment on one machine can have at most {CLONES_MAX} clones; delete one first"
    )


def _network(address: str) -> str:
    return address.rpartition(".")[0]


def emptiest_zone(spec: DeploymentSpec, avoided: Collection[str] = ()) -> str:
    """The zone with the fewest instances; one of `avoided` only if there is no other."""
    taken = [process.az for process in spec.instances]
    return min(spec.zones, key=lambda az: (az in avoided, taken.count(az), az))


def check_zone(spec: DeploymentSpec, az: str | None) -> None:
    """Raises InvalidRequest if an operator has chosen a zone that does not exist."""
    if az is not None and az not in spec.zones:
        raise InvalidRequest(f"unknown zone {az!r}; choose one of {', '.join(spec.zones)}")
