"""The faults that a drill injects into one cluster for a limited time. Pure.

The control plane stores them, and sends them with each assignment. Every process removes a fault by its own clock, so
none outlasts its duration while the control plane is down.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from volume.errors import InvalidRequest

DURATION_S_MAX: Final = 3600
LATENCY_S_MAX: Final = 5
FAULT_CATEGORY: Final = "fault injection"
"""The category of the events about faults."""


class FaultKind(StrEnum):
    """What a fault does. The values are stored."""

    LAG = "lag"
    STOP_REPLAY = "stop-replay"
    STALE_ENDPOINT = "stale-endpoint"
    SLOW_STORAGE = "slow-storage"
    BLOCKED_STORAGE = "blocked-storage"
    CRASH = "crash"
    """Only a record: the instance that has asked for it kills its own engine."""


OF_REPLAY: Final = (FaultKind.LAG, FaultKind.STOP_REPLAY)
OF_STORAGE: Final = (FaultKind.SLOW_STORAGE, FaultKind.BLOCKED_STORAGE)


@dataclass(frozen=True, slots=True)
class Fault:
    """One injected fault."""

    kind: FaultKind
    duration_s: float
    instances: tuple[str, ...] = ()
    """The instances that it affects; empty for all."""
    delay_s: float = 0.0
    """A reader's lag, the time for which the endpoint is stale, or the latency of storage."""
    jitter_s: float = 0.0
    """Each request to slow storage waits a random time longer, up to this."""
    percent: float = 100.0
    """The share of the requests to storage that it affects."""
    began_s: float = 0.0
    """The time of its injection, which also identifies it."""
    term: int = 0
    """The writer term at that time."""

    @property
    def until_s(self) -> float:
        return self.began_s + self.duration_s

    def affects(self, instance: str) -> bool:
        return not self.instances or instance in self.instances

    def __str__(self) -> str:
        names = ", ".join(self.instances)
        share = f"{self.percent:g}% of the requests to storage" if self.percent < 100 else "storage"
        latency = f"{1000 * self.delay_s:g}" + (
            f" to {1000 * (self.delay_s + self.jitter_s):g}" if self.jitter_s else ""
        )
        return {
            FaultKind.LAG: f"a lag of {self.delay_s:g} s on {names or 'all readers'}",
            FaultKind.STOP_REPLAY: f"stopped replay on {names or 'all readers'}",
            FaultKind.STALE_ENDPOINT: f"a stale cluster endpoint for {self.delay_s:g} s after each failover",
            FaultKind.SLOW_STORAGE: f"a latency of {latency} ms for {share}",
            FaultKind.BLOCKED_STORAGE: f"no answer to {share}" if self.percent < 100 else "blocked storage",
            FaultKind.CRASH: f"a crash of the engine of {names}",
        }[self.kind]

    def effect_text(self, count: int) -> str:
        """Say what the fault has done, given the effects that the processes have counted."""
        plural = "" if count == 1 else "s"
        if self.kind is FaultKind.STALE_ENDPOINT:
            return f"misled {count} connection{plural}"
        if self.kind in OF_REPLAY:
            return f"held back commits on {count} reader{plural}"
        if self.kind in OF_STORAGE:
            return f"delayed {count} request{plural}"
        return f"crashed {count} engine{plural}"


@dataclass(frozen=True, slots=True)
class StaleEndpoint:
    """The effect of a STALE_ENDPOINT fault after a failover."""

    until_s: float = 0.0
    readers: tuple[str, ...] = ()
    """The SQL addresses to which the cluster endpoint leads until then, best first."""


NOT_STALE: Final = StaleEndpoint()


def parse_fault_kind(name: str) -> FaultKind:
    try:
        return FaultKind(name)
    except ValueError:
        raise InvalidRequest(f"unknown fault {name[:40]!r}: choose one of {', '.join(FaultKind)}") from None


def check_fault(fault: Fault) -> None:
    """Raise InvalidRequest if a number is out of range. NaN fails every comparison."""
    if not 0 < fault.duration_s <= DURATION_S_MAX:
        raise InvalidRequest("a fault must last longer than 0 s, and at most an hour")
    if not 0 <= fault.percent <= 100:
        raise InvalidRequest("the percentage must be from 0 to 100")
    if fault.kind is FaultKind.SLOW_STORAGE:
        if not (
            fault.delay_s >= 0 and fault.jitter_s >= 0 and 0 < fault.delay_s + fault.jitter_s <= LATENCY_S_MAX
        ):
            raise InvalidRequest(f"the latency must be more than 0 s, and at most {LATENCY_S_MAX} s")
    elif fault.kind in (FaultKind.LAG, FaultKind.STALE_ENDPOINT):
        if fault.jitter_s or not 0 < fault.delay_s <= fault.duration_s:
            raise InvalidRequest(
                f"the time must be more than 0 s, and at most the fault's duration of {fault.duration_s:g} s (--for)"
            )
    elif fault.delay_s or fault.jitter_s:
        raise InvalidRequest(f"the fault {fault.kind} takes no delay")
