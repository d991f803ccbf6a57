"""An endpoint and the instances that it may lead to. The control plane tells them to the endpoints' process."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from cluster.engine import EngineName
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME

READER_ENDPOINT: Final = "reader"
SAME_PORT_READER_ENDPOINT: Final = "~reader"
"""The reader endpoint once more, on another host and the cluster endpoint's port: Aurora's clients know only one port."""

WRITER_ENDPOINT: Final = "~writer"
"""The name of the cluster endpoint. The writer listens there itself. Only a writer group needs a relay there."""

GATEWAY_ENDPOINT: Final = "~gateway"
"""The gateway's own port, which every cluster with one writer has. It is not in the metadata."""

GATEWAY_PORT: Final = 39
GATEWAY_METRICS_PORT: Final = 38
"""Counted from the base port."""

BUILT_IN_ENDPOINTS: Final = (WRITER_ENDPOINT, READER_ENDPOINT, SAME_PORT_READER_ENDPOINT)
CUSTOM_ENDPOINTS_MAX: Final = 8

PRIMARY_REGION: Final = "~primary"
"""In a following region the cluster endpoint is a relay. It leads to a cluster of this name."""


class BalancingPolicy(StrEnum):
    """Which of its instances get an endpoint's connections."""

    READERS_FIRST = ""
    READERS = "readers"
    ALL = "all"
    WRITER = "writer"
    """The cluster endpoint on several machines."""


def spread_called(name: str) -> BalancingPolicy:
    try:
        return BalancingPolicy(name)
    except ValueError:
        raise InvalidRequest(f"an endpoint cannot spread its connections over {name[:80]!r}") from None


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An address that leads to instances."""

    name: str
    address: str
    only: tuple[str, ...] = ()
    """If not empty, the endpoint leads to these instances only."""
    besides: tuple[str, ...] = ()
    """The endpoint never leads to these instances."""
    cluster: str = MAIN_VOLUME
    """The endpoint leads to this cluster's instances only."""
    spread: BalancingPolicy = BalancingPolicy.READERS_FIRST
    gateway: bool = False
    """A gateway listens there, not a relay. This and `engine` are set only in the address book."""
    engine: EngineName = EngineName.POSTGRES


@dataclass(frozen=True, slots=True)
class Target:
    """An instance, as clients see it."""

    id: str
    sql: str
    """Where its engine listens."""
    writes: bool
    serves: bool
    cluster: str = MAIN_VOLUME
    term: int = 0
    """Of the newest appointment. A connection to the writer of an older term is worthless."""
    address: str = ""
    """Where the instance answers requests (proto/instance.proto)."""
    leaving: bool = False
    """It gets no new connections, and ends when its sessions have left."""


@dataclass(frozen=True, slots=True)
class ClusterRoute:
    """What gateways and relays must know about a cluster."""

    name: str
    paused: bool = False
    """Its instances do not run. A client wakes it (proto/capacity.proto)."""
    quiet_clients: tuple[str, ...] = ()
    hold: int = 0
    """Not 0 while the writer is about to end on purpose, and until the next one serves. Each hold has another number."""
    pausing: bool = False
    """The hold is for a pause. No session is ended for it, and one that is in use or cannot move calls it off."""
    may_pause: bool = False
    stopped: bool = False
    """No writer will come, so no client should wait for one."""
    volume: int = 0
    """The id of the cluster's volume; 0 if it is not known. A backtrack, a failback and a new cluster of this name change it."""
