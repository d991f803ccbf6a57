"""The jobs that schedules can name."""

import os
import secrets
import uuid

from cluster.passwords import SALT_BYTES
from cluster.schedules import Job
from cluster.secret_versions import PASSWORD_BYTES
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.schedules import rules
from control_plane.schedules.rules import StoredSchedule
from control_plane.schedules.scheduler import JobRunner
from control_plane.state.state import State


def cluster_jobs(
    metadata: Metadata, clusters: Clusters, controller: ClusterController
) -> dict[str, JobRunner]:
    async def take_snapshot(due: StoredSchedule, now_s: float) -> None:
        name = rules.snapshot_name(await metadata.state(), due, now_s)

        def finish(state: State) -> State:
            return rules.advanced(rules.with_expiry(state, name, due.schedule.keep_s), due, now_s)

        await clusters.snapshot(due.cluster, name, None, finish)

    async def rotate_password(due: StoredSchedule, now_s: float) -> None:
        new = rules.NewPassword(
            secrets.token_urlsafe(PASSWORD_BYTES), os.urandom(SALT_BYTES), str(uuid.uuid4())
        )
        await controller.change(due.cluster, lambda state: rules.rotated(state, due, new, now_s))

    return {Job.SNAPSHOT: take_snapshot, Job.ROTATE_PASSWORD: rotate_password}
