"""Autoscaling of readers: decides when to add one, and when to remove one that autoscaling has added. Pure.

    Add ──> serving ───Drain───> draining: no new connections ──Remove──> removed
               ^───────Undrain──────┘

Cooldowns and draining readers are stored in the metadata. A new control plane only has to observe the load
again.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from cluster.capacity import DRAIN_S_MAX, Load, Scaling
from control_plane.state.clusters.cluster_specs import change_instance
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from volume.errors import InvalidRequest

_DRAIN_S_MIN: Final = 5
"""By then all endpoints know that the reader is draining, and the reader has counted its last new session."""
_HIGH_S: Final = 180
_LOW_S: Final = 900
_LOW: Final = 0.9


class InstanceLoad(NamedTuple):
    """An instance's load and state, as input for autoscaling."""

    id: str
    load: float | None
    """In the unit of the target. None unless the instance serves clients and has been measured."""
    sessions: int | None = None
    """None unless the instance serves clients."""
    scaled: bool = False
    starts: bool = False
    dismissed_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Add:
    """The step that adds readers."""

    count: int
    why: str


@dataclass(frozen=True, slots=True)
class Drain:
    """The step that starts to drain a reader's connections."""

    id: str
    why: str


@dataclass(frozen=True, slots=True)
class Undrain:
    """The step that puts a draining reader back into service."""

    id: str
    why: str


@dataclass(frozen=True, slots=True)
class Remove:
    """The step that removes a draining reader."""

    id: str
    why: str


Step = Add | Drain | Undrain | Remove


class ScalingPolicy:
    """The autoscaler of one cluster. It tracks since when the load has been too high or too low."""

    def __init__(self, scaling: Scaling | None) -> None:
        self.scaling: Final = scaling
        self._high_since_s = self._low_since_s = math.inf

    def decide(
        self, writer: InstanceLoad, readers: Sequence[InstanceLoad], scaled_s: float, now_s: float
    ) -> Step | None:
        """Return the next step, if any. `scaled_s` is the time of the last step."""
        leaving = [each for each in readers if each.dismissed_s]
        staying = [each for each in readers if not each.dismissed_s]
        if writer.dismissed_s:
            return Undrain(writer.id, "it has become the writer")
        if (scaling := self.scaling) is None:
            return Undrain(leaving[0].id, "scaling is off") if leaving else None
        loads = _loads(writer, staying)
        self._observe(scaling, writer, loads, now_s)
        rested_s = abs(now_s - scaled_s)  # the clock may have been set back
        if more := _scale_out(scaling, staying, loads, rested_s, now_s - self._high_since_s):
            return Undrain(leaving[0].id, more.why) if leaving else more
        if leaving:
            return next(filter(None, (_removal_of(each, now_s) for each in leaving)), None)
        return _scale_in(scaling, staying, loads, rested_s, now_s - self._low_since_s)

    def _observe(self, scaling: Scaling, writer: InstanceLoad, loads: Sequence[float], now_s: float) -> None:
        is_high = bool(loads) and sum(loads) / len(loads) > scaling.target
        # The remaining readers must be able to take the load. After the last reader, the writer must.
        total, others = sum(loads) + (writer.load or 0.0) * (len(loads) == 1), max(len(loads) - 1, 1)
        is_below = bool(loads) and sum(loads) / len(loads) < _LOW * scaling.target
        is_low = is_below and total / others <= scaling.target
        self._high_since_s = min(self._high_since_s, now_s) if is_high else math.inf
        self._low_since_s = min(self._low_since_s, now_s) if is_low else math.inf


def _scale_out(
    scaling: Scaling, readers: Sequence[InstanceLoad], loads: Sequence[float], rested_s: float, high_s: float
) -> Add | None:
    """`high_s` is how long the load has been too high."""
    if len(readers) < scaling.min_readers:
        return Add(scaling.min_readers - len(readers), f"the minimum is {scaling.min_readers}")
    if rested_s < scaling.out_cooldown_s or any(each.starts for each in readers):
        return None
    if high_s < min(_HIGH_S, scaling.out_cooldown_s):
        return None
    wanted = math.ceil(sum(loads) / scaling.target) - len(loads) if readers else 1
    count = min(wanted, scaling.max_readers - len(readers))
    return Add(count, _describe_load(scaling, loads)) if count > 0 else None


def _scale_in(
    scaling: Scaling, readers: Sequence[InstanceLoad], loads: Sequence[float], rested_s: float, low_s: float
) -> Drain | None:
    """`low_s` is how long the load has been too low."""
    own = [each for each in readers if each.scaled]
    if not own or len(readers) <= scaling.min_readers:
        return None
    idlest = min(reversed(own), key=lambda each: -1 if each.sessions is None else each.sessions)
    if len(readers) > scaling.max_readers:
        return Drain(idlest.id, f"the maximum is {scaling.max_readers}")
    is_due = low_s >= min(_LOW_S, 3 * scaling.in_cooldown_s)
    if is_due and rested_s >= scaling.in_cooldown_s:
        return Drain(idlest.id, _describe_load(scaling, loads))
    return None


def _loads(writer: InstanceLoad, readers: Sequence[InstanceLoad]) -> list[float]:
    """Return the readers' loads. Without readers, the reader endpoint routes to the writer."""
    return [each.load for each in readers or [writer] if each.load is not None]


def _removal_of(reader: InstanceLoad, now_s: float) -> Remove | None:
    waited_s = abs(now_s - reader.dismissed_s)
    if reader.sessions == 0 and waited_s >= _DRAIN_S_MIN:
        return Remove(reader.id, "its sessions have left")
    return Remove(reader.id, f"its {DRAIN_S_MAX // 60} minutes are over") if waited_s >= DRAIN_S_MAX else None


def _describe_load(scaling: Scaling, loads: Sequence[float]) -> str:
    mean = sum(loads) / len(loads)
    if scaling.load is Load.CPU:
        return f"CPU is at {mean:.0f}%, and the target is {scaling.target:g}%"
    return f"the mean is {mean:.3g} connections, and the target is {scaling.target:g}"


def after(state: State, name: str, step: Step, now_s: float) -> State:
    """Record a step, except for the added instances. Raises InvalidRequest if a failover has intervened."""
    if isinstance(step, Add):
        summary = f"Scaling adds {'a reader' if step.count == 1 else f'{step.count} readers'}"
    elif isinstance(step, Undrain):
        state, summary = change_instance(state, step.id, dismissed_s=0.0), f"Scaling keeps {step.id}"
    elif state.writer_of(name) == step.id:
        raise InvalidRequest(f"{step.id} has become the writer")
    elif isinstance(step, Drain):
        state, summary = change_instance(state, step.id, dismissed_s=now_s), f"Scaling lets {step.id} leave"
    else:
        state, summary = change_instance(state, step.id, leaving=True), f"Scaling removes {step.id}"
    return change_spec(state, name, scaled_s=now_s, scaled_how=f"{summary}: {step.why}")
