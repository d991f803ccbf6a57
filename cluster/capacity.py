"""A cluster's capacity range, auto-pause and autoscaling. Pure.

docs/guides/serverless.md and docs/guides/auto-pause.md say what the values mean to users.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from volume.errors import InvalidRequest
from volume.limits import GIB

CORES_PER_ACU: Final = 0.25
BYTES_PER_ACU: Final = 2 * GIB
ACU_STEP: Final = 0.5
ACUS_MAX: Final = 256.0
PAUSE_AFTER_S: Final = 300
PAUSE_AFTER_S_MAX: Final = 24 * 3600
QUIET_CLIENTS_MAX: Final = 32
NAME_BYTES_MAX: Final = 63
READERS_MAX: Final = 15
COOLDOWN_S_MAX: Final = 24 * 3600

DRAIN_S_MAX: Final = 300
"""How long a reader that autoscaling removes may drain. Then it stops with its remaining sessions. Aurora waits 3
minutes."""


@dataclass(frozen=True, slots=True)
class Capacity:
    """A cluster's range of ACUs, and its settings for auto-pause and the gateway."""

    gateway: bool = False
    """True if an operator has requested the gateway at the cluster endpoint. `has_gateway` says whether it is there."""
    min_acu: float = ACU_STEP
    """0 enables auto-pause."""
    max_acu: float = 0.0
    """0 disables all limits."""
    pause_after_s: int = PAUSE_AFTER_S
    quiet_clients: tuple[str, ...] = ()
    """The names of applications that do not resume an auto-paused cluster."""

    @property
    def pauses(self) -> bool:
        return self.min_acu == 0

    @property
    def has_gateway(self) -> bool:
        return self.gateway or self.pauses

    @property
    def is_limited(self) -> bool:
        return self.max_acu > 0


NO_CAPACITY: Final = Capacity()


def check_capacity(capacity: Capacity) -> None:
    """Raise InvalidRequest if a value is out of range."""
    for acus in (capacity.min_acu, capacity.max_acu):
        if not 0 <= acus <= ACUS_MAX or acus % ACU_STEP:
            raise InvalidRequest(f"{acus:g} ACUs: choose from 0 to {ACUS_MAX:g}, in steps of {ACU_STEP}")
    if capacity.is_limited and capacity.min_acu > capacity.max_acu:
        raise InvalidRequest(
            f"the minimum of {capacity.min_acu:g} ACUs is above the maximum of {capacity.max_acu:g}"
        )
    if capacity.min_acu > ACU_STEP and not capacity.is_limited:
        raise InvalidRequest(f"a minimum of {capacity.min_acu:g} ACUs needs a maximum, too")
    if not 1 <= capacity.pause_after_s <= PAUSE_AFTER_S_MAX:
        raise InvalidRequest("the idle time before auto-pause must be between one second and one day")
    names = capacity.quiet_clients
    if len(names) > QUIET_CLIENTS_MAX or not all(0 < len(it.encode()) <= NAME_BYTES_MAX for it in names):
        raise InvalidRequest(
            f"a cluster can have at most {QUIET_CLIENTS_MAX} quiet clients, with names of 1 to {NAME_BYTES_MAX} bytes"
        )


class Load(StrEnum):
    """The metric that autoscaling tracks."""

    CPU = "cpu"
    CONNECTIONS = "connections"


@dataclass(frozen=True, slots=True)
class Scaling:
    """The autoscaling policy for a cluster's readers."""

    min_readers: int = 0
    max_readers: int = 0
    load: Load = Load.CPU
    target: float = 70.0
    """The target for the readers' mean: in percent of CPU, or in connections."""
    out_cooldown_s: int = 60
    in_cooldown_s: int = 300


class GatewayCounts(NamedTuple):
    """One cluster's sessions at one gateway. `Sessions` in proto/capacity.proto explains the fields."""

    cluster: str = ""
    held: int = 0
    sessions: int = 0
    connected: int = 0
    pinned: int = 0
    moved: int = 0
    ended: int = 0
    in_use: bool = False
