"""The RPC handler that starts a restore, and the restore's part of a cluster's status."""

from collections.abc import Collection

from cluster.states import RestorePhase
from cluster.volume_names import creating
from control_plane.backup.restore_controller import RestoreController
from control_plane.state.models.core import RestoreSpec, RestoreState
from control_plane.state.models.node_reports import NodeReport, sizes_of
from control_plane.state.rules import check_name
from control_plane.state.state import State
from control_plane.volumes.restore_rules import restore_of
from proto.restore_pb2 import RestoreRequest
from proto.status_pb2 import RestoreStatus
from runtime.objects.access import ObjectStoreAccess
from runtime.uninterrupted import uninterrupted


class RestoreHandlers:
    """The RPC handler for restore requests."""

    def __init__(self, restores: RestoreController) -> None:
        self._restores = restores

    async def restore(self, request: RestoreRequest) -> None:
        check_name(request.name, "restore")
        access = ObjectStoreAccess(request.access.url, dict(request.access.keys))
        access.check()
        time_us = request.time_us if request.HasField("time_us") else None
        spec = RestoreSpec(request.name, access.url, time_us, request.snapshot)
        await uninterrupted(self._restores.begin(access, spec))


def restore_status(state: State, cluster: str, reports: Collection[NodeReport]) -> RestoreStatus | None:
    if not state.has_volume(cluster):
        return _last_attempt(state, cluster)
    volume = state.volume(cluster)
    if (restored := restore_of(state, volume)) is None:
        return None
    found = _status(restored, RestorePhase.COMPLETE if restored.complete else RestorePhase.FETCHING)
    sizes = sizes_of(volume.id, reports)
    found.bytes_total, found.bytes_done = sizes.layer_bytes, max(0, sizes.layer_bytes - sizes.remote_bytes)
    for each in (each for report in reports for each in report.volume(volume.id).troubled.values()):
        if each.remote_problem and not found.damaged:
            found.problem, found.damaged = each.remote_problem, each.remote_damaged
    return found


def _last_attempt(state: State, cluster: str) -> RestoreStatus | None:
    for record in reversed(list(state.records.values())):
        if (restored := record.volume.restored) is not None and restored.request.name in (
            cluster,
            creating(cluster),
        ):
            if restored.failed or record.volume.is_restoring:
                return _status(
                    restored,
                    RestorePhase.FAILED if restored.failed else RestorePhase.PREPARING,
                    restored.problem,
                )
            break
    return None


def _status(restored: RestoreState, state: RestorePhase, problem: str = "") -> RestoreStatus:
    return RestoreStatus(
        state=state, url=restored.request.url, time_us=restored.time_us, lsn=restored.lsn, problem=problem
    )
