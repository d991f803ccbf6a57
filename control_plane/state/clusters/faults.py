"""Rules for the faults that are injected into a cluster (cluster/faults.py). Pure."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from cluster.faults import NOT_STALE, OF_REPLAY, Fault, FaultKind, StaleEndpoint, check_fault
from cluster.routing.endpoint import Target
from control_plane.state.clusters.cluster_specs import check_cluster, check_not_idle
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from volume.errors import InvalidRequest

FAULTS_MAX: Final = 40
"""Of one cluster: enough for a lag and a stop on each reader."""

_CLOCK_STEP_S: Final = 10.0
"""A fault expires if the clock is set back to this long before its injection."""

_READER_START_S: Final = 60.0
"""How long a stale endpoint keeps clients from the writer while it waits for a reader that is starting."""


def inject(state: State, cluster: str, fault: Fault) -> State:
    """Add the fault, in place of one of its kind on the same instances. Raises InvalidRequest."""
    check_cluster(state, cluster)
    check_not_idle(state, cluster)
    check_fault(fault)
    _check_applies(state, cluster, fault)
    others = [
        it for it in state.spec(cluster).faults if (it.kind, it.instances) != (fault.kind, fault.instances)
    ]
    if len(others) >= FAULTS_MAX:
        raise InvalidRequest(f"{cluster} has {FAULTS_MAX} faults already: run `sixfold faults clear`")
    term = max((each.term for each in state.writer_terms(cluster)), default=0)
    return change_spec(state, cluster, faults=(*others, replace(fault, term=term)))


def _check_applies(state: State, cluster: str, fault: Fault) -> None:
    instances = {each.id for each in state.instances_of(cluster)}
    if unknown := sorted(set(fault.instances) - instances):
        raise InvalidRequest(
            f"{cluster} has no instance named {unknown[0][:80]!r}; `sixfold instances` lists them"
        )
    if fault.kind not in (*OF_REPLAY, FaultKind.STALE_ENDPOINT):
        return
    if state.is_multi_writer(cluster):
        raise InvalidRequest(f"this fault needs a reader, and {cluster} is a multi-writer cluster")
    if len(instances) < 2:
        raise InvalidRequest(f"this fault needs a reader: run `sixfold instances add --cluster {cluster}`")
    if (writer := state.writer_of(cluster)) in fault.instances:
        raise InvalidRequest(f"{writer} is the writer: name a reader")
    if fault.kind is not FaultKind.STALE_ENDPOINT:
        return
    if state.spec(cluster).capacity.has_gateway:
        raise InvalidRequest(
            f"the gateway always finds the writer: run `sixfold clusters set {cluster} --no-gateway` first"
        )
    if state.region_state(cluster).others:
        raise InvalidRequest(
            f"the cluster endpoint of {cluster} cannot be stale, because other regions replicate through it"
        )


def remove(state: State, cluster: str, which: Callable[[Fault], bool]) -> State:
    faults = state.spec(cluster).faults
    kept = tuple(each for each in faults if not which(each))
    return state if kept == faults else change_spec(state, cluster, faults=kept)


def expire(state: State, now_s: float) -> State:
    for cluster in clusters_with_faults(state):
        state = remove(state, cluster, lambda it: not it.began_s - _CLOCK_STEP_S < now_s < it.until_s)
    return state


def clusters_with_faults(state: State) -> list[str]:
    return [each.volume.name for each in state.records.values() if each.spec.faults]


class StaleTimer:
    """Times the stale endpoint of one cluster. It is stale from a failover until the fault's time after a reader answers."""

    def __init__(self, cluster: str, now_s: float) -> None:
        self._cluster = cluster
        self._created_s = now_s
        self._answered: tuple[int, float] = (0, 0.0)
        """A writer term, and when that writer and a reader first served together."""

    def endpoint(
        self, state: State, targets: Sequence[Target], now_s: float, expects_reader: Callable[[], bool]
    ) -> StaleEndpoint:
        """Return how the last failover leaves the cluster endpoint stale. As with DNS, it prefers the previous writer."""
        fault = next(
            (it for it in state.spec(self._cluster).faults if it.kind is FaultKind.STALE_ENDPOINT), None
        )
        if fault is None or len(terms := state.writer_terms(self._cluster)) < 2:
            return NOT_STALE
        newest, previous = terms[:2]
        if newest.term <= fault.term or newest.writer == previous.writer:
            return NOT_STALE
        readers = sorted(
            (it for it in targets if it.serves and not it.writes), key=lambda it: it.id != previous.writer
        )
        served_s = newest.served_at_s or fault.until_s
        if self._answered[0] != newest.term:
            if served_s < self._created_s:  # an earlier control plane has timed this failover
                self._answered = (newest.term, served_s)
            elif readers and any(it.serves and it.writes for it in targets):
                self._answered = (newest.term, now_s)
        if self._answered[0] == newest.term:
            until_s = self._answered[1] + fault.delay_s
        else:
            until_s = served_s + fault.delay_s + (_READER_START_S if expects_reader() else 0)
        return StaleEndpoint(min(fault.until_s, until_s), tuple(each.sql for each in readers))
