"""The gRPC edge of proto/capacity.proto."""

from clients.capacity import CAPACITIES, capacity_from, scaling_from
from control_plane.decisions.rules import change_profile
from control_plane.decisions.scaling import set_scaling
from control_plane.decisions.state import State
from control_plane.upkeep import Upkeep
from proto import capacity_pb2 as pb
from runtime.transport import Handlers
from runtime.uninterrupted import uninterrupted
from volume.capacity import check_capacity
from volume.ids import MAIN_VOLUME


class CapacityEdge:
    def __init__(self, upkeep: Upkeep) -> None:
        self._upkeep = upkeep

    def beside(self, others: Handlers) -> Handlers:
        return Handlers({**others.unary, **CAPACITIES.answered_by(self).unary}, others.stream)

    async def set_capacity(self, request: pb.SetCapacityRequest) -> None:
        name = request.cluster or MAIN_VOLUME

        def rule(state: State) -> State:
            check_capacity(capacity := capacity_from(request.capacity, state.profile(name).capacity))
            return change_profile(state, name, capacity=capacity)

        await uninterrupted(self._upkeep.change(name, rule))

    async def set_scaling(self, request: pb.SetScalingRequest) -> None:
        name = request.cluster or MAIN_VOLUME
        scaling = scaling_from(request.scaling) if request.HasField("scaling") else None
        await uninterrupted(self._upkeep.change(name, lambda state: set_scaling(state, name, scaling)))

    async def wake(self, request: pb.WakeRequest) -> None:
        pass

    async def report_gateway(self, request: pb.ReportGatewayRequest) -> None:
        pass
