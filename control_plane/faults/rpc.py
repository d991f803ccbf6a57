"""The RPC handlers of proto/faults.proto, the expiry of faults, and their metrics."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from prometheus_client.core import Metric

from clients.faults import fault_from, fault_message
from clients.instance import INSTANCE
from cluster.faults import Fault, FaultKind, parse_fault_kind
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.probes.health import answers
from control_plane.probes.node_poller import NodePoller
from control_plane.state.clusters import faults
from control_plane.state.clusters.cluster_specs import check_cluster
from control_plane.state.models.core import InstanceReport
from proto import faults_pb2 as pb
from proto.instance_pb2 import CrashReply, CrashRequest
from runtime.clock import Clock
from runtime.loops import ErrorLog, Signal, poll_until, run_loop
from runtime.metrics import gauge
from runtime.rpc.transport import Transport
from runtime.uninterrupted import uninterrupted
from volume.errors import InvalidRequest, VolumeBusy, VolumeError
from volume.ids import MAIN_VOLUME

_APPLY_S: Final = 15.0
_POLL_S: Final = 0.02
_EXPIRY_POLL_S: Final = 0.5


class FaultHandlers:
    """Injects and clears faults. The failover controllers send them to the instances and the endpoints."""

    def __init__(
        self, metadata: Metadata, poller: NodePoller, clusters: Clusters, transport: Transport, clock: Clock
    ) -> None:
        self._transport = transport
        self._metadata = metadata
        self._poller = poller
        self._clusters = clusters
        self._clock = clock
        self._injected = Signal()
        self._effects: Counter[float] = Counter()
        """By the `began_s` of each fault that is stored, or is being cleared."""
        self._clearing: Counter[float] = Counter()

    async def inject_fault(self, request: pb.InjectFaultRequest) -> pb.FaultsReply:
        fault = replace(fault_from(request.fault), began_s=self._clock.now())
        await uninterrupted(self._inject(request.cluster or MAIN_VOLUME, fault))
        return pb.FaultsReply(faults=[fault_message(fault)])

    async def _inject(self, cluster: str, fault: Fault) -> None:
        def is_applied(report: InstanceReport) -> bool:
            is_stored = any(it.began_s == fault.began_s for it in self._metadata.known.spec(cluster).faults)
            return fault.began_s in report.faults or not is_stored or not fault.affects(report.instance)

        await self._metadata.change(faults.inject, cluster, fault)
        self._injected.set()
        if problem := await self._until_all(cluster, is_applied):
            await self._metadata.change(faults.remove, cluster, lambda it: it.began_s == fault.began_s)
            self._clusters.wake()
            raise VolumeBusy(f"the fault was removed again, because {problem}")

    async def clear_faults(self, request: pb.ClearFaultsRequest) -> pb.FaultsReply:
        cluster, kind = request.cluster or MAIN_VOLUME, request.kind and parse_fault_kind(request.kind)
        check_cluster(state := await self._metadata.state(), cluster)
        cleared = {it.began_s: it for it in state.spec(cluster).faults if kind in ("", it.kind)}
        self._clearing += (
            mine := Counter(cleared.keys())
        )  # a reader looks once more before it removes its fault
        try:
            await self._metadata.change(faults.remove, cluster, lambda it: it.began_s in cleared)
            if problem := await self._until_all(
                cluster, lambda report: cleared.keys().isdisjoint(report.faults)
            ):
                raise VolumeBusy(f"the faults were cleared, but {problem}")
        finally:
            self._clearing -= mine
        effects = (1 if it.kind is FaultKind.CRASH else self._effects[it.began_s] for it in cleared.values())
        return pb.FaultsReply(faults=map(fault_message, cleared.values()), effects=effects)

    async def count_effects(self, request: pb.CountEffectsRequest) -> None:
        state = self._metadata.known
        stored = {name: state.spec(name).faults for name in faults.clusters_with_faults(state)}
        stale = (
            it.began_s for it in stored.get(request.stale_cluster, ()) if it.kind is FaultKind.STALE_ENDPOINT
        )
        self._effects[request.began_s or next(stale, 0.0)] += request.count
        known = {it.began_s for each in stored.values() for it in each}
        for began_s in self._effects.keys() - known - self._clearing.keys():
            del self._effects[began_s]

    async def crash_instance(self, request: pb.CrashInstanceRequest) -> None:
        found = [each for each in (await self._metadata.state()).instances if each.id == request.instance]
        if not found:
            raise InvalidRequest(f"there is no instance named {request.instance[:80]!r}")
        await INSTANCE.ask(self._transport, found[0].address, CrashRequest(), CrashReply)

    async def _until_all(self, cluster: str, is_done: Callable[[InstanceReport], bool]) -> str:
        """Wait for the instances that serve clients; the others apply the change when they start. Return the problem."""

        def pending() -> list[InstanceReport]:
            seen = self._poller.instance_reports()
            known = (seen[it.id] for it in self._metadata.known.instances_of(cluster) if it.id in seen)
            return [
                it.report for it in known if answers(it.ago_s) and it.report.serves and not is_done(it.report)
            ]

        self._clusters.wake()
        await poll_until(lambda: all(each.fault_problem for each in pending()), _POLL_S, _APPLY_S)
        return "; ".join(
            f"{it.instance} has not applied that: {it.fault_problem or 'it is busy'}" for it in pending()
        )

    async def run(self) -> None:
        """Remove the faults that have expired, until cancelled."""
        await run_loop(
            self._expire,
            lambda: _EXPIRY_POLL_S if faults.clusters_with_faults(self._metadata.known) else None,
            wake=self._injected,
            errors=ErrorLog("faults.not_expired", VolumeError),
        )

    async def _expire(self) -> None:
        state = await self._metadata.state()
        if faults.expire(state, self._clock.now()) is not state:
            await self._metadata.change(lambda state: faults.expire(state, self._clock.now()))
            self._clusters.wake()

    def collect(self) -> Iterator[Metric]:
        """Yield the Prometheus metrics."""
        family = gauge("faults", "Injected faults", by=["cluster", "kind"])
        effects = gauge(
            "fault_effects",
            "Connections, requests or readers that they have affected",
            by=["cluster", "kind"],
        )
        state = self._metadata.known
        for cluster in faults.clusters_with_faults(state):
            for kind in {each.kind for each in state.spec(cluster).faults}:
                found = [each for each in state.spec(cluster).faults if each.kind is kind]
                family.add_metric([cluster, kind], len(found))
                effects.add_metric([cluster, kind], sum(self._effects[each.began_s] for each in found))
        yield from (family, effects)
