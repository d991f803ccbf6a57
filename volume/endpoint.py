"""An endpoint and the instances that it may lead to. The control plane tells them to the endpoints' process."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME

READER_ENDPOINT: Final = "reader"
SAME_PORT_READER_ENDPOINT: Final = "~reader"
"""The reader endpoint once more, on another host and the cluster endpoint's port: Aurora's clients know only one port."""

WRITER_ENDPOINT: Final = "~writer"
"""The name of the cluster endpoint. The writer listens there itself. Only a writer group needs a relay there."""

BUILT_IN_ENDPOINTS: Final = (WRITER_ENDPOINT, READER_ENDPOINT, SAME_PORT_READER_ENDPOINT)
CUSTOM_ENDPOINTS_MAX: Final = 8

PRIMARY_REGION: Final = "~primary"
"""In a following region the cluster endpoint is a relay. It leads to a cluster of this name."""


class Spread(StrEnum):
    """Which of its instances get an endpoint's connections."""

    READERS_FIRST = ""
    READERS = "readers"
    ALL = "all"
    WRITER = "writer"
    """The cluster endpoint on several machines."""


def spread_called(name: str) -> Spread:
    try:
        return Spread(name)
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
    spread: Spread = Spread.READERS_FIRST


@dataclass(frozen=True, slots=True)
class Target:
    """An instance, as clients see it."""

    id: str
    sql: str
    """Where its engine listens."""
    writes: bool
    serves: bool
    cluster: str = MAIN_VOLUME
