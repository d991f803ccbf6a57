"""The RPC handlers of proto/faults.proto, the expiry of faults, and their metric."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric

from clients.faults import fault_from, fault_message
from cluster.faults import Fault, parse_fault_kind
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.probes.health import answers
from control_plane.probes.node_poller import NodePoller
from control_plane.state.clusters import faults
from control_plane.state.clusters.cluster_specs import check_cluster
from control_plane.state.models.core import InstanceReport
from proto import faults_pb2 as pb
from runtime.clock import Clock
from runtime.loops import ErrorLog, Signal, poll_until, run_loop
from runtime.uninterrupted import uninterrupted
from volume.errors import VolumeBusy, VolumeError
from volume.ids import MAIN_VOLUME

_APPLY_S: Final = 15.0
_POLL_S: Final = 0.02
_EXPIRY_POLL_S: Final = 0.5


class FaultHandlers:
    """Injects and clears faults. The failover controllers send them to the instances and the endpoints."""

    def __init__(self, metadata: Metadata, poller: NodePoller, clusters: Clusters, clock: Clock) -> None:
        self._metadata = metadata
        self._poller = poller
        self._clusters = clusters
        self._clock = clock
        self._injected = Signal()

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
        await self._metadata.change(faults.remove, cluster, lambda it: it.began_s in cleared)
        if problem := await self._until_all(cluster, lambda report: cleared.keys().isdisjoint(report.faults)):
            raise VolumeBusy(f"the faults were cleared, but {problem}")
        return pb.FaultsReply(faults=map(fault_message, cleared.values()))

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
        family = GaugeMetricFamily("sixfold_faults", "Injected faults", labels=["cluster", "kind"])
        state = self._metadata.known
        for cluster in faults.clusters_with_faults(state):
            for kind, count in Counter(each.kind for each in state.spec(cluster).faults).items():
                family.add_metric([cluster, kind], count)
        yield family
