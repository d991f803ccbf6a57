"""The ports of a deployment. Pure.

Every port is an offset from the base port, at which the cluster endpoint listens. All machines use the same
offsets. `make docs` prints them, with their docstrings, in docs/reference/ports.md.
"""

from typing import Final

from cluster.engine import EngineName

BASE_PORT: Final = 5440
BASE_PORTS: Final = {EngineName.POSTGRES: BASE_PORT, EngineName.MYSQL: 3340}
"""The default base port, by the engine of `main`. It avoids the engine's usual port, which may be in use."""

# Offsets

READER_PORT: Final = 1
"""The reader endpoint."""
CUSTOM_PORTS: Final = range(2, 10)
"""The custom endpoints of `sixfold endpoints add`."""
CONTROL_PORT: Final = 10
"""The control plane."""
STORAGE_PORTS: Final = range(11, 17)
"""The first six storage nodes of a machine."""
API_PORT: Final = 17
"""The AWS APIs and the web console."""
ETCD_PORT: Final = 18
"""The clients of etcd, on several machines."""
ETCD_PEER_PORT: Final = 19
"""The peers of etcd, on several machines."""
INSTANCE_PORT: Final = 20
"""The RPCs of an instance on loopback, where each instance has its own address."""
GROUP_PORTS: Final = range(21, 30)
"""The members of a multi-writer cluster."""
CONTROL_METRICS_PORT: Final = 30
"""The control plane's metrics."""
STORAGE_METRICS_PORTS: Final = range(31, 37)
"""The metrics of the first six storage nodes."""
GATEWAY_METRICS_PORT: Final = 38
"""The gateway's metrics."""
GATEWAY_PORT: Final = 39
"""The gateway."""
INSTANCE_METRICS_PORT: Final = 40
"""The metrics of an instance on loopback."""
FIRST_FREE_PORT: Final = 41
"""The first port for further storage nodes, and on several machines for instances and further endpoints."""

# Derived values

FIXED_PORTS: Final = range(CONTROL_PORT, FIRST_FREE_PORT)
# Operators open so many ports between machines, so a port beyond them is used only if no other is free.
FIREWALL_PORTS: Final = 200
BASE_PORT_MAX: Final = 65_535 - FIXED_PORTS[-1]


def metrics_port(offset: int) -> int:
    """Return the offset of the metrics of the process that listens at this offset."""
    return offset + (CONTROL_METRICS_PORT - CONTROL_PORT if offset in FIXED_PORTS else 1)
