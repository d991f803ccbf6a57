"""Enforces the history budget: measures the disks that need it, and remembers the cuts of history_rules.py."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import NodeId
from control_plane.state.models.history import LAYERS_MAX, DiskHistory, HistoryBudget, VolumeHistory
from control_plane.state.models.node_reports import NodeReport
from control_plane.state.volumes.irregular_groups import Reports
from control_plane.volumes.history_rules import (
    FREE_BYTES_MIN,
    NO_CUT,
    Claim,
    Cut,
    lacks_space,
    shorten,
    waiting_bytes_max,
    with_earlier_volumes,
)
from volume.errors import VolumeError
from volume.ids import VolumeId

_LAYERS_LEFT: Final = 0.9
"""A segment with too many layers keeps this share of LAYERS_MAX, so that it is not measured again at once."""


class Disks:
    """The reachable nodes, by the disk that they use."""

    def __init__(self, reports: Reports) -> None:
        self._reports = reports
        by_disk = defaultdict[str, list[NodeId]](list)
        for node, report in sorted(reports.items()):
            if report.disk_bytes:
                by_disk[report.disk or node].append(node)
        self._nodes = list(by_disk.values())
        self._reported = [_combined([_reported(reports[it]) for it in nodes]) for nodes in self._nodes]

    def to_measure(
        self, budget: HistoryBudget | None, earlier: Collection[VolumeId], ways_back: Collection[VolumeId]
    ) -> list[list[NodeId]]:
        """Return the nodes of each disk on which history may have to give way.

        Clusters have left the `earlier` volumes before their `ways_back`.
        """
        return [
            nodes
            for nodes, disk in zip(self._nodes, self._reported, strict=True)
            if lacks_space(with_earlier_volumes(disk, earlier), budget, ways_back)
            or (budget and any(map(self._is_crowded, nodes)))
        ]

    def nodes_with_room(self) -> set[NodeId]:
        return {
            node
            for nodes, disk in zip(self._nodes, self._reported, strict=True)
            if disk.free_bytes >= FREE_BYTES_MIN
            for node in nodes
        }

    def _is_crowded(self, node: NodeId) -> bool:
        return any(each.crowded for each in self._reports[node].volumes.values())

    def waiting_limits(self, budget: HistoryBudget | None) -> dict[NodeId, int]:
        return {
            node: waiting_bytes_max(budget, disk.size_bytes, len(nodes))
            for nodes, disk in zip(self._nodes, self._reported, strict=True)
            for node in nodes
        }

    def most_bytes(self, volume: VolumeId) -> int:
        """Return the size of the volume's history on the disk that has the most of it."""
        return max(
            (it.volumes[volume].size_bytes for it in self._reported if volume in it.volumes), default=0
        )


class HistoryCuts:
    """The cut of each volume. A cut never moves back, so a node that was slow or away shortens to the same LSN."""

    def __init__(self, rpc_clients: RpcClients) -> None:
        self._rpc_clients = rpc_clients
        self._cuts: dict[VolumeId, Cut] = {}

    def of(self, volume: VolumeId) -> Cut:
        return self._cuts.get(volume, NO_CUT)

    async def update(
        self,
        disks: Iterable[Iterable[str]],
        budget: HistoryBudget | None,
        claims: Mapping[VolumeId, Claim],
    ) -> None:
        """Measure these disks, each given as the addresses of its nodes, and apply the policy."""
        measured = await asyncio.gather(*map(self._measure, disks))
        self._cuts = {id: cut for id, cut in self._cuts.items() if id in claims}
        for id, cut in shorten(filter(None, measured), budget, claims).items():
            self._cuts[id] = self.of(id).merged(cut)

    async def _measure(self, addresses: Iterable[str]) -> DiskHistory | None:
        found: list[DiskHistory] = []

        async def ask(address: str) -> None:
            with suppress(VolumeError):  # the next round asks again
                found.append(await self._rpc_clients.measure_history(int(_LAYERS_LEFT * LAYERS_MAX), address))

        await asyncio.gather(*map(ask, addresses))
        return _combined(found) if found else None


def _reported(report: NodeReport) -> DiskHistory:
    volumes = {
        id: VolumeHistory(
            report.history_bytes.get(id, 0), own_bytes=it.sizes.layer_bytes - it.sizes.shared_bytes
        )
        for id, it in report.volumes.items()
        if it.sizes.layer_bytes
    }
    return DiskHistory(report.disk_bytes, report.free_bytes, volumes)


def _combined(nodes: Sequence[DiskHistory]) -> DiskHistory:
    """Add up the history of the nodes that share a disk."""
    parts = defaultdict[VolumeId, list[VolumeHistory]](list)
    for node in nodes:
        for id, each in node.volumes.items():
            parts[id].append(each)
    volumes = {
        id: VolumeHistory(
            sum(it.size_bytes for it in each),
            sorted(step for it in each for step in it.steps),
            max(it.few_layers_from for it in each),
            sum(it.own_bytes for it in each),
            sum(it.uncompressed_bytes for it in each),
        )
        for id, each in parts.items()
    }
    return DiskHistory(max(it.size_bytes for it in nodes), max(it.free_bytes for it in nodes), volumes)
