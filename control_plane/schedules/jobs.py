"""The jobs that schedules can name."""

import json
import os
import secrets
import uuid
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from cluster.operations import Kind
from cluster.scheduling.schedules import Job
from cluster.security.passwords import SALT_BYTES
from cluster.security.secret_versions import PASSWORD_BYTES
from control_plane.backup import maintenance
from control_plane.backup.controller import BackupController
from control_plane.backup.uploader import Uploader
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.operations.controller import OperationController, new_id
from control_plane.schedules import rules
from control_plane.schedules.rules import StoredSchedule
from control_plane.schedules.scheduler import JobRunner
from control_plane.state.clusters import operations
from control_plane.state.clusters.clones import check_resettable
from control_plane.state.clusters.cluster_specs import check_not_idle
from control_plane.state.clusters.local_regions import is_headless
from control_plane.state.models.operations import Operation
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_of
from runtime.logs import get_logger

events = get_logger("control.schedules")


def cluster_jobs(
    metadata: Metadata, clusters: Clusters, controller: ClusterController
) -> dict[str, JobRunner]:
    async def take_snapshot(due: StoredSchedule, now_s: float) -> None:
        if is_headless(state := await metadata.state(), due.cluster):  # it has no data of its own
            await metadata.change(lambda now: rules.advanced(now, due, now_s))
            return
        name = rules.snapshot_name(state, due, now_s)

        def finish(state: State) -> State:
            return rules.advanced(rules.with_expiry(state, name, due.schedule.keep_s), due, now_s)

        await clusters.snapshot(due.cluster, name, None, finish)

    async def rotate_password(due: StoredSchedule, now_s: float) -> None:
        new = rules.NewPassword(
            secrets.token_urlsafe(PASSWORD_BYTES), os.urandom(SALT_BYTES), str(uuid.uuid4())
        )
        await controller.change(due.cluster, lambda state: rules.rotated(state, due, new, now_s))

    return {Job.SNAPSHOT: take_snapshot, Job.ROTATE_PASSWORD: rotate_password}


def backup_jobs(backups: BackupController) -> dict[str, JobRunner]:
    """These jobs change the backup before the metadata, so a new leader may repeat one. That is harmless."""
    metadata, clock = backups.context.metadata, backups.context.clock

    async def take_snapshot(due: StoredSchedule, uploader: Uploader) -> dict[str, object]:
        await maintenance.take_snapshot(uploader, due.schedule.retention, clock.now())
        return {}

    async def verify(due: StoredSchedule, uploader: Uploader) -> dict[str, object]:
        if problems := await maintenance.verify(uploader, clock):
            events.error("backup.damaged", cluster=due.cluster, count=len(problems), first=problems[0])
        return {"problems": len(problems), "first_problem": "".join(problems[:1])}

    async def run(
        job: Callable[[StoredSchedule, Uploader], Coroutine[Any, Any, dict[str, object]]],
        due: StoredSchedule,
        now_s: float,
    ) -> None:
        result: dict[str, object] = {}
        if (backup := backup_of(await metadata.state(), due.cluster)) and backup.on:  # or else it is skipped
            result = await backups.with_uploader(due.cluster, partial(job, due))
            result |= {"ran_s": clock.now(), "location": backup.url}
        await metadata.change(lambda state: rules.advanced(state, due, clock.now(), **result))

    return {Job.BACKUP_SNAPSHOT: partial(run, take_snapshot), Job.BACKUP_VERIFY: partial(run, verify)}


def clone_jobs(metadata: Metadata, controller: OperationController) -> dict[str, JobRunner]:
    async def refresh(due: StoredSchedule, now_s: float) -> None:
        def begin(state: State) -> State:
            check_resettable(state, due.cluster)
            check_not_idle(state, due.cluster)
            arguments = json.dumps({"script": state.spec(due.cluster).prepare_script})
            new = Operation(new_id(), Kind.RESET, due.cluster, now_s, arguments)
            return operations.begin(rules.advanced(state, due, now_s), new)

        await metadata.change(begin)
        controller.wake()

    return {Job.REFRESH: refresh}
