"""The RPC handlers of proto/capacity.proto, and the status and metrics of gateways and auto-pause."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from clients.capacity import capacity_from, scaling_from
from cluster.capacity import GatewayCounts
from cluster.instance_state import InstanceState
from control_plane.capacity.pause_controller import AutoPauseController
from control_plane.clusters import capacity_rules
from control_plane.clusters.controller import ClusterController
from control_plane.metadata.metadata import Metadata
from control_plane.routing.gateway_registry import GatewayRegistry
from control_plane.state.clusters.cluster_specs import check_not_stopped
from control_plane.state.state import State
from proto import capacity_pb2 as pb
from proto.status_pb2 import ClusterStatus
from runtime.clock import Clock
from runtime.metrics import counter, gauge
from runtime.uninterrupted import uninterrupted
from volume.ids import MAIN_VOLUME


class CapacityHandlers:
    """The RPC handlers for capacity, autoscaling, resume and gateway reports."""

    def __init__(
        self,
        metadata: Metadata,
        controller: ClusterController,
        pauses: AutoPauseController,
        gateways: GatewayRegistry,
        clock: Clock,
    ) -> None:
        self._metadata = metadata
        self._pauses = pauses
        self._gateways = gateways
        self._clock = clock
        self._controller = controller

    async def set_capacity(self, request: pb.SetCapacityRequest) -> None:
        name = request.cluster or MAIN_VOLUME

        def rule(state: State) -> State:
            capacity = capacity_from(request.capacity, state.spec(name).capacity)
            return capacity_rules.set_capacity(
                state, name, capacity, self._clock.now(), restart=request.restart
            )

        await uninterrupted(self._controller.change(name, rule))

    async def set_scaling(self, request: pb.SetScalingRequest) -> None:
        name = request.cluster or MAIN_VOLUME
        scaling = scaling_from(request.scaling) if request.HasField("scaling") else None
        await uninterrupted(
            self._controller.change(name, lambda state: capacity_rules.set_scaling(state, name, scaling))
        )

    async def wake(self, request: pb.WakeRequest) -> None:
        name = request.cluster or MAIN_VOLUME
        check_not_stopped(await self._metadata.state(), name)
        await self._pauses.wake(name, request.who)

    async def report_gateway(self, request: pb.ReportGatewayRequest) -> None:
        used = {
            each.cluster
            for each in request.cluster
            if each.in_use or self._gateways.sum_of(each.cluster).in_use
        }
        fields = GatewayCounts._fields
        counts = {
            it.cluster: GatewayCounts(*(getattr(it, name) for name in fields)) for it in request.cluster
        }
        self._gateways.note(request.gateway, counts)
        for name in used:
            self._pauses.record_activity(name, "clients are using it")

    def add_to(self, status: ClusterStatus, state: State, name: str) -> None:
        spec, sessions = state.spec(name), self._gateways.sum_of(name)
        capacity = spec.capacity
        status.paused = spec.paused
        if capacity.has_gateway or sessions.sessions or sessions.moved or sessions.ended:
            status.gateway.at_endpoint = capacity.has_gateway
            for field in ("sessions", "pinned", "moved", "ended"):
                setattr(status.gateway, field, getattr(sessions, field))
        if capacity.pauses or capacity.is_limited:
            status.capacity.min_acu = capacity.min_acu
        if capacity.is_limited:
            status.capacity.max_acu = capacity.max_acu
        if capacity.pauses:
            status.capacity.pause_after_s = capacity.pause_after_s
            status.capacity.quiet_clients.extend(capacity.quiet_clients)
            status.capacity.awake_because = self._pauses.awake_because.get(name, "") if spec.runs else ""
            status.capacity.woken_by = spec.woken_by
            for field in ("paused_s", "woken_s"):
                if time_s := getattr(spec, field):
                    setattr(status.capacity, field, time_s)
        for each in status.instances if spec.paused else ():
            each.state = InstanceState.PAUSED
            each.ClearField("report")

    def collect(self) -> Iterator[Metric]:
        """Yield the Prometheus metrics."""
        by = ["cluster"]
        families: tuple[GaugeMetricFamily | CounterMetricFamily, ...] = (
            gauge("cluster_paused", "1 while the cluster is auto-paused", by=by),
            counter("cluster_wakes", "Resumes after an auto-pause", by=by),
            gauge("gateway_sessions", "Sessions at all gateways", by=by),
            gauge("gateway_pinned", "Pinned sessions, which cannot move to a new writer", by=by),
            counter("gateway_moved", "Sessions that moved to a new writer", by=by),
            counter("gateway_ended", "Sessions that were closed with their writer", by=by),
        )
        state = self._metadata.known
        for name in filter(state.is_cluster, state.named()):
            at = self._gateways.sum_of(name)
            values = (
                state.spec(name).paused,
                self._pauses.wakes[name],
                at.sessions,
                at.pinned,
                at.moved,
                at.ended,
            )
            for family, value in zip(families, values, strict=True):
                family.add_metric([name], value)
        yield from families
