"""`sixfold restore`: creates a cluster from a snapshot or a backup."""

import asyncio
import time
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from launcher.data_directory import DataDirectory
from proto.archive_pb2 import ObjectAccess, SetBackupRequest
from proto.status_pb2 import ClusterStatus
from runtime.objects.access import access_from_environment
from sixfold.backups.restore import NO_SETTINGS, inspect_backup, restore_from
from sixfold.backups.takeover import TakeOver, take_over_backup
from sixfold.clones import clone_and_report
from sixfold.display.command_hints import command
from sixfold.display.disabled import AsJson, print_disabled, print_json, text_output
from sixfold.display.output import console, print_lines
from sixfold.engines import login_of, writer_connection_lines
from sixfold.errors import CommandFailed
from sixfold.local.launch import next_steps
from sixfold.local.options import BasePort, MySql, Postgres, Set, engine_options
from sixfold.master_key import MasterKeyCommand, MasterKeyFile, backup_access, key_source, key_source_of
from sixfold.options import DEFAULT_DIR, At, Control, Dir, connect
from sixfold.parsing.times import format_duration, format_time_us, parse_time_us
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

_NOT_RESTORED: Final = (
    "scheduled snapshots",
    "scheduled verification",
    "readers",
    "auto-pause",
    "autoscaling",
    "allowed networks",
    "deletion protection",
    "password rotation",
    "Data API",
)
"""A backup does not record whether its cluster had these, and they are off in a restored cluster."""


def restore(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[SNAPSHOT] NEW", help="The names of the snapshot and of the new cluster."),
    ] = None,
    url: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="URL",
            help="Backup location: a directory, s3://, gs:// or az://. Without NEW, show its contents.",
        ),
    ] = None,
    at: At = None,
    take_over: TakeOver = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    base_port: BasePort = None,
    set: Set = None,
    postgres: Postgres = None,
    mysql: MySql = None,
    master_key_file: MasterKeyFile = None,
    master_key_command: MasterKeyCommand = None,
    as_json: AsJson = False,
) -> None:
    """Restore a snapshot or a backup into a new cluster. With --at, do a point-in-time restore.

    Only --take-over modifies the source. With --from, the cluster is
    available at once, and fetches its data in the background. If the data
    directory has no deployment, the command starts one, and takes --base-port,
    --set, --postgres and --mysql as `up` does.
    """
    names = names or []
    settings = replace(engine_options(set, postgres, mysql), base_port=base_port)
    key = key_source(master_key_file, master_key_command)
    if len(names) > 2 or (url is None and (len(names) != 2 or at or key or settings != NO_SETTINGS)):
        raise typer.BadParameter("expected `restore SNAPSHOT NEW`, or `restore --from URL [--at TIME] NEW`")
    if at and len(names) == 2:
        raise typer.BadParameter("a snapshot has a fixed point in time: omit either --at or the snapshot")
    if as_json and not names:
        raise typer.BadParameter("--json requires the name of the new cluster")
    if take_over and not (url and names):
        raise typer.BadParameter("--take-over requires --from and the name of the new cluster")
    if url is None:
        clone_and_report(names[0], names[1], dir, control, as_json=as_json)
    elif not names:
        access = backup_access(url, key or key_source_of(DataDirectory(dir)))
        asyncio.run(inspect_backup(access, parse_time_us(at) if at else None, ""))
    else:
        started_s, new, snapshot = time.monotonic(), names[-1], "".join(names[:-1])
        with text_output(as_json=as_json):
            found = restore_from(
                url, new, dir, settings, control, at, snapshot, key, keeps_data_key=take_over
            )
            elapsed_s = time.monotonic() - started_s
            console.out(f"Restored {new} to {format_time_us(found.restore.time_us)} in {elapsed_s:.1f} s.")
            if take_over:
                found = _take_over(url, found.volume.name, dir, control)
            _print_result(found, dir, control)
        if as_json:
            print_json(new, found.restore.time_us, found, switched_off=_switched_off(found))


def _take_over(url: str, cluster: str, dir: Path, control: str | None) -> ClusterStatus:
    access = access_from_environment(url)
    request = SetBackupRequest(cluster=cluster, access=ObjectAccess(url=access.url, keys=access.keys))
    with connect(dir, control) as client:
        try:
            take_over_backup(client, request)
        except VolumeError as error:
            again = command("backup", access.url, "--take-over", dir=dir, control=control, cluster=cluster)
            raise CommandFailed(
                f"{error}.\nThe restored cluster is running without a backup, and lacks any later commits of"
                f" its source. To repeat only the takeover: {again}"
            ) from None
        return client.status(cluster)


def _switched_off(status: ClusterStatus) -> list[str]:
    return [*([] if status.backup.url else ["backup"]), *_NOT_RESTORED]


def _print_result(status: ClusterStatus, dir: Path, control: str | None) -> None:
    cluster, login = status.volume.name, login_of(status.instances)
    if status.restore.state != "complete":
        watch = command("status", dir=dir, control=control, cluster=cluster)
        console.out(
            f"The remaining data is fetched in the background. Keep the backup until `{watch}` no"
            " longer shows the restore."
        )
    if status.backup.url:
        period = format_duration(status.backup.keep_s)
        console.out(f"Took over the backup at {status.backup.url}. Its retention period is {period}.")
    else:
        start = command("backup", "URL", dir=dir, control=control, cluster=cluster)
        console.out(f"The new cluster has no backup. Start one with `{start}`.")
    console.out(f"These are off until you configure them again: {', '.join(_NOT_RESTORED)}.")
    print_disabled(status)
    data_dir = DataDirectory(dir)
    is_first = cluster == MAIN_VOLUME and control is None
    print_lines(
        next_steps(data_dir.load(), data_dir, login)
        if is_first
        else writer_connection_lines(status, data_dir)
    )
