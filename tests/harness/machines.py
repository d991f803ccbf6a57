"""The machines of a control plane whose processes a test starts itself."""

from typing import cast

from control_plane.machines.external import ExternalProcesses
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.store import Store
from runtime.clock import RealClock


def no_machines() -> ExternalProcesses:
    """No machine ever reports, so the registry never reads the metadata."""
    return ExternalProcesses(Metadata(cast(Store, None)), RealClock())
