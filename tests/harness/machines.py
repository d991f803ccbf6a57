"""The machines of a control plane whose processes a test starts itself."""

from control_plane.machines.containers import ContainerMachines
from runtime.clock import RealClock


def no_machines() -> ContainerMachines:
    return ContainerMachines(RealClock())
