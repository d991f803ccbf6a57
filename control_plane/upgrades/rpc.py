"""The RPC handlers of proto/upgrades.proto, and the metrics of upgrades."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from prometheus_client.core import Metric

from cluster.states import Step
from control_plane.state.clusters import upgrades
from control_plane.state.clusters.cluster_specs import check_cluster, check_not_idle
from control_plane.state.state import State
from control_plane.status.upgrade_status import upgrade_status
from control_plane.upgrades.context import UpgradeContext
from control_plane.upgrades.controller import UpgradeController
from proto import upgrades_pb2 as pb
from runtime.loops import poll_until
from runtime.metrics import gauge
from runtime.uninterrupted import uninterrupted
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME

_CLEANUP_S: Final = 15.0
"""How long a new upgrade waits until the last one has deleted its clone and forks."""


class UpgradeHandlers:
    """The RPC handlers that start, show and cancel upgrades, and the collector of their metrics."""

    def __init__(self, context: UpgradeContext, controller: UpgradeController) -> None:
        self._context = context
        self._controller = controller

    async def start_upgrade(self, request: pb.StartUpgradeRequest) -> pb.Upgrade:
        name, state = request.cluster or MAIN_VOLUME, await self._context.metadata.state()
        check_cluster(state, name)
        check_not_idle(state, name)
        last = upgrades.upgrade_of(state, name)
        if not (last and last.is_running and (last.to_version, last.dry_run) == _target_of(request)):
            try:
                await uninterrupted(self._start(name, request))
            except InvalidRequest as error:
                raise InvalidRequest(f"cannot upgrade {name}: {error}") from error
        return await self.get_upgrade(pb.GetUpgradeRequest(cluster=name))

    async def _start(self, name: str, request: pb.StartUpgradeRequest) -> None:
        context = self._context
        async with context.clusters.awake(name, "an upgrade"):
            await poll_until(
                lambda: not upgrades.is_cleaning_up(context.metadata.known, name), 0.1, _CLEANUP_S
            )
            state = await context.metadata.state()
            upgrades.check_startable(state, name)
            running = context.report_of(context.serving_writer(state, name).id).engine_version
            if not running:
                raise InvalidRequest("its writer has not reported its version: try again")
            begin = partial(upgrades.begin, dry_run=request.dry_run, rehearses=not request.skip_rehearsal)
            await context.metadata.change(begin, name, running, request.version, context.clock.now())
        self._controller.wake()

    async def get_upgrade(self, request: pb.GetUpgradeRequest) -> pb.Upgrade:
        name, state = request.cluster or MAIN_VOLUME, await self._context.metadata.state()
        check_cluster(state, name)
        if (message := self.status_of(state, name)) is None:
            raise InvalidRequest(f"{name} has had no upgrade")
        return message

    def status_of(self, state: State, cluster: str) -> pb.Upgrade | None:
        if (message := upgrade_status(state, cluster)) is not None:
            message.waits_for = self._controller.waits_for.get(cluster, "")
        return message

    async def cancel_upgrade(self, request: pb.CancelUpgradeRequest) -> pb.Upgrade:
        name = request.cluster or MAIN_VOLUME
        await uninterrupted(self._context.metadata.change(upgrades.cancel, name))
        self._context.clusters.wake()
        return await self.get_upgrade(pb.GetUpgradeRequest(cluster=name))

    def collect(self) -> Iterator[Metric]:
        running = gauge("upgrade_running", "1 while an upgrade of the engine runs", by=["cluster"])
        failed = gauge("upgrade_failed", "1 if the last upgrade of the engine has failed", by=["cluster"])
        state = self._context.metadata.known
        for each in state.upgrades:
            if upgrades.upgrade_of(state, each.cluster):
                running.add_metric([each.cluster], each.is_running)
                failed.add_metric([each.cluster], each.step is Step.FAILED)
        yield from (running, failed)


def _target_of(request: pb.StartUpgradeRequest) -> tuple[str, bool]:
    return request.version, request.dry_run
