"""The processes of a new local deployment, and their addresses. Pure.

cluster/routing/ports.py has the ports. The hosts are:

127.0.0.1     the cluster endpoint, and every process except the instances
127.0.0.2     the reader endpoint once more, on the cluster endpoint's port
127.0.0.11    the instance db1, whatever its role is; db2 has 127.0.0.12, and so on
127.0.0.100   the first global endpoint of the API
127.0.0.200   the first custom endpoint of the API, on the cluster endpoint's port
127.0.n.*     the same for the n-th clone
"""

import re
from dataclasses import replace
from typing import Final

from cluster.deployment_spec import DeploymentSpec, ProcessSpec
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.routing.ports import (
    API_PORT,
    BASE_PORT,
    CONTROL_METRICS_PORT,
    CONTROL_PORT,
    FIRST_FREE_PORT,
    READER_PORT,
    STORAGE_METRICS_PORTS,
    STORAGE_PORTS,
    metrics_port,
)
from launcher.local_instances import emptiest_zone, next_instance
from runtime.network.addresses import PORT_MAX, host_and_port
from volume.ids import MAIN_VOLUME, ZONE_NAMES
from volume.limits import SEGMENT_SIZE_BYTES
from volume.quorum import COPIES, copies_per_zone

HOST: Final = "127.0.0.1"

SIZE: Final = re.compile(r"(\d+)\s*(?:([KMGT])(?:i?B)?|B)?", re.IGNORECASE)
SCALE: Final = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}


def cluster_spec(
    base_port: int = BASE_PORT,
    segment_size: int = SEGMENT_SIZE_BYTES,
    engine: EngineName = EngineName.POSTGRES,
    copies: int = COPIES,
) -> DeploymentSpec:
    def process(offset: int, id: str, role: str, az: str) -> ProcessSpec:
        address, metrics = (f"{HOST}:{base_port + each}" for each in (offset, metrics_port(offset)))
        return ProcessSpec(id, role, az, address, metrics)

    processes = (
        process(CONTROL_PORT, "control", "control", ""),
        *(
            process(at, f"s{n}", "storage", ZONE_NAMES[(n - 1) // copies_per_zone(copies)])
            for n, at in enumerate(STORAGE_PORTS[:copies], 1)
        ),
        ProcessSpec("endpoints", "endpoints", "", f"{HOST}:{base_port + READER_PORT}", metrics=""),
    )
    spec = DeploymentSpec(
        "main", segment_size, base_port, f"{HOST}:{base_port}", processes, engine=engine, copies=copies
    )
    return with_api(with_readers(spec, 0))


def with_api(spec: DeploymentSpec, address: str | None = None) -> DeploymentSpec:
    """Return the spec with an API server, which deployments of earlier releases lack.

    None keeps its address.
    """
    usual = ProcessSpec("api", "api", "", f"{HOST}:{spec.base_port + API_PORT}", metrics="")
    before = next(iter(spec.of_role("api")), usual)
    return spec.without(before.id).with_process(replace(before, address=address or before.address))


def with_readers(spec: DeploymentSpec, readers: int) -> DeploymentSpec:
    """Return the spec with a writer and at least this many readers, added in the zones with the fewest
    instances.
    """
    while len(spec.instances_of(MAIN_VOLUME)) <= readers:
        spec = spec.with_process(next_instance(spec, emptiest_zone(spec)))
    return spec


def next_storage(spec: DeploymentSpec, az: str) -> ProcessSpec:
    """Return a new storage node, with the next name and the ports above those of all other processes."""
    numbers = [int(process.id[1:]) for process in spec.processes if re.fullmatch(r"s\d+", process.id)]
    after = max(host_and_port(address)[1] for address, _, what in listeners(spec) if what != "api")
    return ProcessSpec(
        f"s{max(numbers, default=0) + 1}", "storage", az, f"{HOST}:{after + 1}", f"{HOST}:{after + 2}"
    )


def moved(spec: DeploymentSpec, base_port: int) -> DeploymentSpec:
    """Return the spec with all ports shifted to start at `base_port`."""
    by = base_port - spec.base_port

    def shifted(address: str) -> str:
        if not address:
            return ""
        host, port = address.rpartition(":")[0], host_and_port(address)[1]
        if port + by > PORT_MAX:
            raise CommandFailed(f"{address} would move to port {port + by}: the highest is {PORT_MAX}")
        return f"{host}:{port + by}"

    processes = [
        replace(
            each,
            address=shifted(each.address),
            metrics=shifted(each.metrics),
            sql=shifted(each.sql),
            endpoint=shifted(each.endpoint),
        )
        for each in spec.processes
    ]
    return replace(spec, base_port=base_port, endpoint=shifted(spec.endpoint), processes=tuple(processes))


def machine_ports(base_port: int) -> list[int]:
    """Return the ports that each of several machines may need from the start."""
    control = (CONTROL_PORT, CONTROL_METRICS_PORT)
    further = range(FIRST_FREE_PORT, FIRST_FREE_PORT + 7)  # the first instances and further storage nodes
    offsets = (0, READER_PORT, *control, *STORAGE_PORTS, *STORAGE_METRICS_PORTS, *further)
    return [base_port + offset for offset in sorted(offsets)]


def listeners(spec: DeploymentSpec) -> list[tuple[str, str, str]]:
    """Return every address that the deployment listens on, as (address, process, purpose)."""
    first = {process.cluster: process.id for process in reversed(spec.instances)}
    found = [(spec.endpoint_of(cluster), id, "cluster endpoint") for cluster, id in first.items()]
    if spec.machine:
        found = [(spec.endpoint, "endpoints", "cluster endpoint")]
    if spec.group_addresses:
        found[list(first).index(MAIN_VOLUME)] = (spec.endpoint, "endpoints", "endpoint of all writers")
        found += [(address, id, "writer group") for id, address in spec.group_addresses.items()]
    for process in spec.processes:
        found.append((process.sql, process.id, "SQL"))
        found.append((process.address, process.id, process.role))
        found.append((process.metrics, process.id, "metrics"))
    return [each for each in found if each[0]]


def parse_size(text: str) -> int:
    """Parse a size such as "64MiB", "10G" or "4096" into bytes. Raises ValueError."""
    match = SIZE.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not a size such as 64MiB or 10GiB")
    return int(match[1]) * SCALE.get((match[2] or "").upper(), 1)
