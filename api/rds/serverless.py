"""Maps Aurora Serverless's scaling configuration to a cluster's capacity (cluster/capacity.py). Pure."""

from typing import Final

from api.errors import invalid
from api.records import Fields
from cluster.capacity import ACU_STEP, ACUS_MAX, PAUSE_AFTER_S_MAX
from proto import capacity_pb2 as pb

SCALING: Final = "ServerlessV2ScalingConfiguration"

_PAUSE: Final = "SecondsUntilAutoPause"
_RANGES: Final = {
    "MinCapacity": (0, ACUS_MAX),
    "MaxCapacity": (ACU_STEP, ACUS_MAX),
    _PAUSE: (1, PAUSE_AFTER_S_MAX),
}


def capacity_change(scaling: Fields) -> pb.Capacity:
    """Build a capacity change. Omitted values stay as they are, and the control plane checks that all are
    consistent.
    """
    for name, (least, most) in _RANGES.items():
        if not least <= scaling.get(name, least) <= most:
            raise invalid(f"{name} must be from {least:g} to {most:g}")
    return pb.Capacity(
        min_acu=scaling.get("MinCapacity"),
        max_acu=scaling.get("MaxCapacity"),
        pause_after_s=scaling.get(_PAUSE),
    )


def scaling_of(capacity: pb.Capacity, record: Fields) -> Fields | None:
    """Describe the scaling configuration. A requested auto-pause delay is shown even if it has no effect,
    because tools compare it with what they sent.
    """
    pauses = capacity.HasField("min_acu") and capacity.min_acu == 0
    if not (pauses or capacity.max_acu):
        return None
    return {
        "MinCapacity": capacity.min_acu,
        "MaxCapacity": capacity.max_acu or None,
        _PAUSE: capacity.pause_after_s if pauses or _PAUSE in record.get(SCALING, {}) else None,
    }
