"""The main reconcile loop for storage. Nothing on the data path waits for it."""

import random
from typing import Final

from control_plane.machines.registry import MachineRegistry
from control_plane.probes.health import Health
from control_plane.probes.node_poller import NodePoller
from control_plane.state.models.core import NodeId
from control_plane.status.gauges import Gauges
from control_plane.volumes.controller import Volumes
from control_plane.volumes.repair_controller import RepairController
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog
from volume.errors import VolumeError

events = get_logger("control.supervisor")

CLUSTER_EVERY_S: Final = 0.5
QUIET_EVERY_S: Final = 1.0
"""The interval between rounds while every node responds and has all of its segments."""

IDLE_EVERY_S: Final = 2.0
"""The interval between such rounds while no segment changes."""

POLL_S_MAX: Final = 1.0


class StorageController:
    """The controller that drives segment creation, repairs and retention windows."""

    def __init__(
        self,
        node_poller: NodePoller,
        volumes: Volumes,
        repairs: RepairController,
        machines: MachineRegistry,
        gauges: Gauges,
        segment_size: int | None,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """`segment_size` is that of the volume of `main`, or None if a restore creates that volume."""
        self._node_poller = node_poller
        self._volumes = volumes
        self._repairs = repairs
        self._machines = machines
        self._gauges = gauges
        self._segment_size = segment_size
        self._clock = clock
        self._rng = rng
        self._health: dict[NodeId, Health] = {}
        self._seen: object = None

    async def run(self) -> None:
        errors = ErrorLog("supervisor.round_failed", VolumeError, OSError)
        while True:
            await self._node_poller.poll(POLL_S_MAX)
            with errors:
                await self.reconcile()
            if await self._volumes.are_settled():
                await self._clock.sleep(until_tick(QUIET_EVERY_S if self._has_changed() else IDLE_EVERY_S))
            else:
                await self._clock.sleep(CLUSTER_EVERY_S * (0.75 + self._rng.random() / 2))

    def _has_changed(self) -> bool:
        """Has a segment changed since the last call?"""
        before = self._seen
        self._seen = [each.report.volumes for each in self._node_poller.node_reports().values()]
        return self._seen != before

    async def reconcile(self) -> None:
        """Run one round of actions, based on the latest reports."""
        await self._log_health_changes()
        if self._segment_size is not None:
            await self._volumes.create_main(self._segment_size)
        await self._volumes.create_missing()
        await self._volumes.leases.drop_expired()
        await self._repairs.reconcile()
        await self._volumes.windows.reconcile()
        await self._gauges.update(self._node_poller, self._machines, self._volumes.windows.actual)

    async def _log_health_changes(self) -> None:
        """Log each change of a node's health."""
        for node, now in (await self._node_poller.node_health()).items():
            before = self._health.get(node, Health.OK)
            if now.health in (before, Health.UNKNOWN):
                continue
            self._health[node] = now.health
            change = {"from": str(before), "to": str(now.health)}
            events.info("node.health", node=node, **change, why=now.why)
