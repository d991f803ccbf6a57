"""The machines of a control plane whose processes a test starts itself."""

from typing import cast

from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.store import Store
from runtime.clock import RealClock


def no_machines() -> MachineRegistry:
    """No machine ever reports, so the registry never reads the metadata."""
    return MachineRegistry(Metadata(cast(Store, None)), RealClock())
