"""Builds the message that describes a cluster's running or last engine upgrade. Pure."""

from control_plane.state.clusters.upgrades import upgrade_of
from control_plane.state.state import State
from proto import upgrades_pb2 as pb
from volume.typed_json import as_object


def upgrade_status(state: State, cluster: str) -> pb.Upgrade | None:
    if (upgrade := upgrade_of(state, cluster)) is None:
        return None
    shown = pb.Upgrade.DESCRIPTOR.fields_by_name
    return pb.Upgrade(**{name: value for name, value in as_object(upgrade).items() if name in shown})
