"""Restores or describes a backup for `sixfold restore --from`, and reports the result."""

import asyncio
import time
from pathlib import Path
from typing import Final

from clients.deployment.engines import login_of
from cluster.errors import CommandFailed
from cluster.states import RestorePhase
from operations.clusters.software import described
from operations.times import format_duration, format_time_us, parse_time_us
from proto.archive_pb2 import ObjectAccess, SetBackupRequest
from proto.clusters_pb2 import ChangeClusterRequest
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from runtime.encryption.master_key import KeySource
from runtime.objects.access import access_from_environment
from sixfold.backup_steps.restore import inspect_backup, restore_from
from sixfold.backup_steps.takeover import take_over_backup
from sixfold.cluster_steps.isolation import isolation_line
from sixfold.cluster_steps.settings import change_settings
from sixfold.cluster_steps.urls import urls_object
from sixfold.display.disabled import print_copy_json, print_disabled
from sixfold.display.output import console, json_result, print_lines, text_output
from sixfold.engines import writer_connection_lines
from sixfold.local.launch import next_steps
from sixfold.local.master_key import backup_access, key_source_of
from sixfold.local.settings import Settings
from sixfold.options import Deployment
from volume.commit_stamps import wall_us
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

_NOT_RESTORED: Final = (
    "scheduled snapshots",
    "scheduled verification",
    "readers",
    "auto-pause",
    "autoscaling",
    "password rotation",
    "Data API",
)
"""A backup does not record whether its cluster had these, and they are off in a restored cluster."""


def describe_backup(url: str, at: str | None, dir: Path, key: KeySource | None, *, as_json: bool) -> None:
    access = backup_access(url, key or key_source_of(DataDirectory(dir)))
    with json_result(as_json, url=access.url) as result:
        plan = asyncio.run(inspect_backup(access, parse_time_us(at) if at else None, ""))
        result.update(engine=plan.properties.engine, time_s=wall_us(plan.mark.time_us) / 1e6)


def restore_and_report(
    url: str,
    names: list[str],
    at: str | None,
    deployment: Deployment,
    settings: Settings,
    key: KeySource | None,
    database: str | None,
    *,
    take_over: bool,
    is_isolated: bool,
    as_json: bool,
) -> None:
    """`names` are those of the snapshot, if there is one, and of the new cluster."""
    started_s, new, snapshot = time.monotonic(), names[-1], "".join(names[:-1])
    with text_output(as_json=as_json):
        found = restore_from(url, new, deployment, settings, at, snapshot, key, keeps_data_key=take_over)
        elapsed_s = time.monotonic() - started_s
        console.out(f"Restored {new} to {format_time_us(found.restore.time_us)} in {elapsed_s:.1f} s.")
        if take_over:
            found = _take_over(url, found.volume.name, deployment)
        with deployment.connect() as client:
            copy = described(client, found.volume.name)
            if copy.isolated and not is_isolated:
                request = ChangeClusterRequest(name=copy.name, isolated=False)
                copy = change_settings(client, request, is_here=deployment.control is None)
        console.out(isolation_line(copy, deployment, new))
        _print_result(found, deployment, database)
    if as_json:
        more = {
            "isolated": copy.isolated,
            "switched_off": _switched_off(found),
            **urls_object(found, copy, database),
        }
        print_copy_json(new, found.restore.time_us, found, **more)


def _take_over(url: str, cluster: str, deployment: Deployment) -> ClusterStatus:
    access = access_from_environment(url)
    request = SetBackupRequest(cluster=cluster, access=ObjectAccess(url=access.url, keys=access.keys))
    with deployment.connect() as client:
        try:
            take_over_backup(client, request)
        except VolumeError as error:
            again = deployment.command("backups enable", access.url, "--take-over", cluster=cluster)
            raise CommandFailed(
                f"{error}.\nThe restored cluster is running without a backup, and lacks any later commits of"
                f" its source. To repeat only the takeover: {again}"
            ) from None
        return client.status(cluster)


def _switched_off(status: ClusterStatus) -> list[str]:
    return [*([] if status.backup.url else ["backup"]), *_NOT_RESTORED]


def _print_result(status: ClusterStatus, deployment: Deployment, database: str | None) -> None:
    cluster, login = status.volume.name, login_of(status.instances)
    if status.restore.state != RestorePhase.COMPLETE:
        watch = deployment.command("status", cluster=cluster)
        console.out(
            f"The remaining data is fetched in the background. Keep the backup until `{watch}` no"
            " longer shows the restore."
        )
    if status.backup.url:
        period = format_duration(status.backup.keep_s)
        console.out(f"Took over the backup at {status.backup.url}. Its retention period is {period}.")
    else:
        start = deployment.command("backups enable", "URL", cluster=cluster)
        console.out(f"The new cluster has no backup. Start one with `{start}`.")
    console.out(f"These are off until you configure them again: {', '.join(_NOT_RESTORED)}.")
    print_disabled(status)
    data_dir = deployment.data_dir
    is_first = cluster == MAIN_VOLUME and deployment.control is None
    print_lines(
        next_steps(data_dir.load(), data_dir, login, database=database)
        if is_first
        else writer_connection_lines(status, data_dir, database)
    )
