"""The processes of a new local deployment, and their addresses. Pure.

127.0.0.1   base + 0         cluster endpoint: the writer            5440
127.0.0.1   base + 1         reader endpoint                         5441
127.0.0.1   base + 2..9      custom endpoints                        5442..5449
127.0.0.1   base + 10        control plane                           5450
127.0.0.1   base + 11..16    storage nodes s1..s6                    5451..5456
127.0.0.1   base + 17        API and console                         5457
127.0.0.1   base + 21..29    multi-writer group communication        5461..5469
127.0.0.1   base + 30..36    metrics: 20 above the address           5470..5476
127.0.0.1   base + 38, 39    the gateway: metrics, its own port      5478, 5479
127.0.0.1   base + 41 on     storage nodes that were added: the next two free ports after all others

127.0.0.2   base + 0         reader endpoint, once more              5440

127.0.0.11  base + 0         db instance db1, whatever its role is   5440
127.0.0.11  base + 20        gRPC, for the cluster                   5460
127.0.0.11  base + 40        its metrics                             5480
127.0.0.12                   db2 likewise, and so on
127.0.0.200 base + 0         the first custom endpoint of the API    5440

127.0.n.1, 127.0.n.11 ...    the n-th clone: its writer and its instances, on the same ports
"""

import re
from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from typing import Final

from cluster.engine import EngineName
from launcher.data_directory import DeploymentSpec, ProcessSpec
from launcher.local_instances import emptiest_zone, next_instance
from runtime.addresses import PORT_MAX, host_and_port
from sixfold.errors import CommandFailed
from volume.ids import MAIN_VOLUME
from volume.limits import SEGMENT_SIZE_BYTES

BASE_PORT: Final = 5440
BASE_PORTS: Final = {EngineName.POSTGRES: BASE_PORT, EngineName.MYSQL: 3340}
"""The default base port, by the engine of `main`. It avoids the engine's usual port, which may be in use."""

BASE_PORT_MAX: Final = PORT_MAX - 40
STORAGE_NODES: Final = 6
HOST: Final = "127.0.0.1"

SIZE: Final = re.compile(r"(\d+)\s*(?:([KMGT])(?:i?B)?|B)?", re.IGNORECASE)
SCALE: Final = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}


def cluster_spec(
    base_port: int = BASE_PORT,
    segment_size: int = SEGMENT_SIZE_BYTES,
    engine: EngineName = EngineName.POSTGRES,
) -> DeploymentSpec:
    def process(number: int, id: str, role: str, az: str) -> ProcessSpec:
        address, metrics = (f"{HOST}:{base_port + offset + number}" for offset in (10, 30))
        return ProcessSpec(id, role, az, address, metrics)

    processes = (
        process(0, "control", "control", ""),
        *(process(n, f"s{n}", "storage", f"az{(n + 1) // 2}") for n in range(1, STORAGE_NODES + 1)),
        ProcessSpec("endpoints", "endpoints", "", f"{HOST}:{base_port + 1}", metrics=""),
    )
    spec = DeploymentSpec("main", segment_size, base_port, f"{HOST}:{base_port}", processes, engine=engine)
    return with_api(with_readers(spec, 0))


def with_api(spec: DeploymentSpec, address: str | None = None) -> DeploymentSpec:
    """Return the spec with an API server, which deployments of earlier releases lack.

    None keeps its address.
    """
    usual = ProcessSpec("api", "api", "", f"{HOST}:{spec.base_port + 17}", metrics="")
    before = next(iter(spec.of_role("api")), usual)
    return spec.without(before.id).with_process(replace(before, address=address or before.address))


def with_readers(spec: DeploymentSpec, readers: int) -> DeploymentSpec:
    """Return the spec with a writer and at least this many readers, added in the zones with the fewest
    instances.
    """
    while len(spec.instances_of(MAIN_VOLUME)) <= readers:
        spec = spec.with_process(next_instance(spec, emptiest_zone(spec, "instance")))
    return spec


def next_storage(spec: DeploymentSpec, az: str, is_free: Callable[[int], bool]) -> ProcessSpec:
    """Return a new storage node, with the next name and free ports above those of all other processes."""
    numbers = [int(process.id[1:]) for process in spec.processes if re.fullmatch(r"s\d+", process.id)]
    after = max(host_and_port(address)[1] for address, _, what in listeners(spec) if what != "api")
    free = list(islice(filter(is_free, range(after + 1, PORT_MAX + 1)), 2))
    if len(free) < 2:
        raise CommandFailed(f"no two free ports were found above {after}")
    address, metrics = (f"{HOST}:{port}" for port in free)
    return ProcessSpec(f"s{max(numbers, default=0) + 1}", "storage", az, address, metrics)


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
    """Return the ports that each of several machines may need from the start. Further ports are the lowest
    from base + 41 on.
    """
    return [base_port + offset for offset in (0, 1, *range(10, 17), *range(30, 37), *range(41, 48))]


def listeners(spec: DeploymentSpec) -> list[tuple[str, str, str]]:
    """Return every address that the deployment listens on, as (address, process, purpose)."""
    first = {process.cluster: process.id for process in reversed(spec.instances)}
    found = [(spec.endpoint_of(cluster), id, "cluster endpoint") for cluster, id in first.items()]
    if spec.machine:
        found = [(spec.endpoint, "endpoints", "cluster endpoint")]
    if spec.is_group:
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
