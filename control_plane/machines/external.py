"""The registry of a deployment whose processes the user starts. It has no machines."""

from collections.abc import Sequence
from typing import Final

from cluster.processes import DesiredState
from cluster.routing.endpoint import Endpoint
from control_plane.machines.registry import MachineRegistry
from control_plane.state.models.core import Instance
from volume.errors import InvalidRequest

_EXTERNAL: Final = "the processes of this deployment are managed externally: start and stop them yourself"


class ExternalProcesses(MachineRegistry):
    """Refuses every request that would start or stop a process."""

    def endpoints_for(self, cluster: str, port: int, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        if port:
            raise InvalidRequest("the processes of this deployment are managed externally: omit the port")
        return []

    def place(self, spec: Instance, endpoints: Sequence[Endpoint]) -> Instance:
        raise InvalidRequest(_EXTERNAL)

    async def set_wanted(self, target: str, wanted: DesiredState) -> list[str]:
        raise InvalidRequest(_EXTERNAL)

    async def stop_all(self) -> None:
        raise InvalidRequest(_EXTERNAL)
