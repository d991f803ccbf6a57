"""Divides a machine's memory and a process's descriptors among the caches of a storage node. Pure."""

from typing import Final, NamedTuple

from volume.limits import GIB, MIB

_MEMORY_UNIT_BYTES: Final = 8 * GIB
_UNITS_MAX: Final = 16
"""The budget grows with each unit of the machine's memory, which six nodes and their instances may share."""

_INDEX_BYTES: Final = 32 * MIB
_OPEN_LAYERS: Final = 2048
_DESCRIPTORS_SHARE: Final = 8


class NodeBudget(NamedTuple):
    """The limits of one node. They do not depend on how much it stores."""

    open_layers: int = _OPEN_LAYERS
    """The event loop keeps this many layer files open, and the read threads as many again."""
    index_bytes: int = _INDEX_BYTES
    """For the indexes and Bloom filters that the event loop has loaded."""
    log_factor: int = 1
    """While many segments receive log, the node keeps up to this many times HOT_BYTES_MAX in memory."""


SMALLEST_BUDGET: Final = NodeBudget()


def budget_for(memory_bytes: int, descriptors: int) -> NodeBudget:
    units = min(max(1, round(memory_bytes / _MEMORY_UNIT_BYTES)), _UNITS_MAX)
    open_layers = min(units * _OPEN_LAYERS, max(1, descriptors // _DESCRIPTORS_SHARE))
    return NodeBudget(open_layers, units * _INDEX_BYTES, units)
