"""`sixfold backup`: turns a cluster's continuous backup on or off, or shows it."""

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Final

import typer

from backup.encryption import stored_key
from backup.store import BackupStore
from clients.as_json import json_object
from launcher.data_directory import DataDirectory
from proto import archive_pb2 as pb
from runtime.encryption.master_key import KeySource
from runtime.objects.access import ARCHIVE_KEY, access_from_environment
from runtime.objects.opening import open_objects
from sixfold.backups.schedules import (
    NO_CHANGES,
    KeepDaily,
    KeepMonthly,
    KeepWeekly,
    ScheduleOptions,
    SnapshotAt,
    VerifyEvery,
    changed_schedules,
)
from sixfold.backups.snapshots import delete_snapshot, list_snapshots
from sixfold.backups.takeover import TakeOver, take_over_backup
from sixfold.backups.verify import RestoreTest, verify
from sixfold.catch_up import catch_up
from sixfold.control_client import ControlClient
from sixfold.display.backup_status import backup_line
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.local.layout import parse_size
from sixfold.master_key import MasterKeyCommand, MasterKeyFile, backup_access, key_source, key_source_of
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from sixfold.parsing.times import format_duration, parse_duration
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME
from volume.limits import MIB

_ACTIONS: Final = ("verify", "snapshots", "delete-snapshot")
_USAGE: Final = "expected `verify [URL] [--no-restore]`, `snapshots [URL]` or `delete-snapshot [URL] NAME`"
_POLL_S: Final = 0.25
_PROGRESS_INTERVAL_S: Final = 5.0
_STALL_TIMEOUT_S: Final = 60.0


def _parse_rate(text: str) -> int:
    try:
        rate = parse_size(text.strip().removesuffix("/s"))
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error
    if not MIB <= rate < 2**63:
        raise typer.BadParameter(f"invalid rate {text}: use a size of at least 1MiB, such as 20MiB")
    return rate


def _parse_retention(text: str) -> int:
    if not (seconds := int(parse_duration(text).total_seconds())):
        raise typer.BadParameter(
            f"invalid retention period {text}: use a duration of at least one second, such as '7 days'"
        )
    return seconds


Location = Annotated[
    str | None,
    typer.Argument(
        metavar="[URL|off|verify|snapshots|delete-snapshot]",
        help="Backup location: a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH.",
    ),
]
Arguments = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[URL] [NAME]",
        help="The backup to inspect, if not the cluster's own, and the snapshot to delete.",
    ),
]
Keep = Annotated[
    int | None,
    typer.Option(
        parser=_parse_retention,
        metavar="LENGTH",
        help="Retention period for point-in-time restore. Default: '7 days'.",
    ),
]
NoRestore = Annotated[bool, typer.Option("--no-restore", help="With `verify`: skip the test restore.")]
PostgresToVerify = Annotated[
    str | None,
    typer.Option(
        metavar="BINDIR",
        help="With `verify`: directory of the PostgreSQL binaries, if not the deployment's.",
    ),
]
MySqlToVerify = Annotated[
    str | None,
    typer.Option(
        metavar="BINDIR", help="With `verify`: directory of the MySQL binaries, if not the deployment's."
    ),
]
Rate = Annotated[
    int | None,
    typer.Option(
        parser=_parse_rate,
        metavar="SIZE",
        help="Upload limit per second for base backups; the log is not limited. Default: 64MiB.",
    ),
]
Wait = Annotated[bool, typer.Option("--wait", help="Wait until the backup contains all commits made so far.")]
AsJson = Annotated[
    bool, typer.Option("--json", help="Print one JSON object, or null if no backup is configured.")
]


def backup(
    where: Location = None,
    words: Arguments = None,
    keep: Keep = None,
    no_restore: NoRestore = False,
    postgres: PostgresToVerify = None,
    mysql: MySqlToVerify = None,
    rate: Rate = None,
    take_over: TakeOver = False,
    keep_daily: KeepDaily = None,
    keep_weekly: KeepWeekly = None,
    keep_monthly: KeepMonthly = None,
    snapshot_at: SnapshotAt = None,
    verify_every: VerifyEvery = None,
    wait: Wait = False,
    as_json: AsJson = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    master_key_file: MasterKeyFile = None,
    master_key_command: MasterKeyCommand = None,
) -> None:
    """Configure a cluster's continuous backup, or show its status.

    Credentials come from the environment, such as AWS_ACCESS_KEY_ID and
    AWS_SECRET_ACCESS_KEY. `off` stops the backup and deletes nothing.

    `verify` reads the whole backup, and test-restores it into a temporary
    directory. `snapshots` lists the snapshots in the backup, and
    `delete-snapshot` deletes one. With a URL, these three need no running
    deployment; an encrypted backup needs its master key.
    """
    schedules = ScheduleOptions(keep_daily, keep_weekly, keep_monthly, snapshot_at, verify_every)
    for option, given in {"--rate": rate, "--keep": keep, "--take-over": take_over}.items():
        if given and where in (None, "off", *_ACTIONS):
            raise typer.BadParameter("the backup's URL is required too", param_hint=option)
    if schedules != NO_CHANGES and where in ("off", *_ACTIONS):
        raise typer.BadParameter(f"the options of schedules do not apply to `{where}`")
    if (words and where not in _ACTIONS) or (no_restore and where != "verify"):
        raise typer.BadParameter(_USAGE)
    if (postgres, mysql) != (None, None) and (where != "verify" or no_restore):
        raise typer.BadParameter("--postgres and --mysql apply only to the test restore of `verify`")
    key = key_source(master_key_file, master_key_command)
    if where in _ACTIONS:
        key = key or key_source_of(DataDirectory(dir))
        restore_test = None if no_restore else RestoreTest(DataDirectory(dir), postgres, mysql)
        _run_action(where, words or [], lambda: _backup_of(cluster, dir, control), key, restore_test, as_json)
        return
    if key is not None:
        raise typer.BadParameter(
            "omit the master key: a backup is encrypted if and only if its deployment is"
        )
    with connect(dir, control) as client:
        request = pb.SetBackupRequest(
            cluster=cluster, bytes_per_s=rate or 0, keep_s=keep or 0, take_over=take_over
        )
        _configure(client, request, schedules, where, dir, wait=wait and where != "off", as_json=as_json)


def _configure(
    client: ControlClient,
    request: pb.SetBackupRequest,
    schedules: ScheduleOptions,
    where: str | None,
    dir: Path,
    *,
    wait: bool,
    as_json: bool,
) -> None:
    """Start, move or stop the backup if `where` says so, and print its status."""
    cluster = request.cluster
    if wait:
        catch_up(client, cluster)
    before = client.status(cluster)
    if not before.HasField("volume"):
        raise CommandFailed(no_such_cluster(cluster))
    has_schedules = bool(changed_schedules(client, cluster, schedules).backup_schedule)  # validates them
    if has_schedules and where is None and not before.backup.url:
        raise CommandFailed(f"{cluster} has no backup configured: specify its URL too")
    if where == "off":
        client.change(pb.SetBackupRequest(cluster=cluster, off=True))
    elif where is not None:
        request.access.CopyFrom(_access(where, dir))
        if request.take_over:
            take_over_backup(client, request)
        else:
            client.change(request)
    if has_schedules:
        client.change(changed_schedules(client, cluster, schedules))  # a job may have run meanwhile
    if wait:
        _wait_until_uploaded(client, cluster, before.vdl, quietly=as_json)
    found = client.status(cluster).backup
    if as_json:
        typer.echo(json.dumps(json_object(found) if found.url else None))
    else:
        _print_status(
            cluster, before.backup.url, found, has_just_begun=where not in (None, "off") and not wait
        )


def _print_status(cluster: str, old_url: str, status: pb.BackupStatus, *, has_just_begun: bool) -> None:
    if old_url not in ("", status.url):
        console.out(f"Stopped the backup to {old_url}. Its data was not deleted.")
    if has_just_begun:
        console.out(
            f"Started the continuous backup of {cluster} to {status.url}. `sixfold status` shows its progress."
        )
        console.out(f"The backup's retention period is {format_duration(status.keep_s)}.")
    else:
        console.print(backup_line(status), soft_wrap=True)


def _run_action(
    action: str,
    words: list[str],
    own_backup: Callable[[], pb.BackupStatus],
    key: KeySource | None,
    restore_test: RestoreTest | None,
    as_json: bool,
) -> None:
    urls = len(words) - (action == "delete-snapshot")
    if urls not in (0, 1):
        raise typer.BadParameter(_USAGE)
    reported = pb.BackupStatus(url=words[0]) if urls else own_backup()
    access = backup_access(reported.url, key)
    store = BackupStore(open_objects(access))
    if action == "verify":
        verify(store, reported, key if ARCHIVE_KEY in access.keys else None, restore_test, as_json=as_json)
    elif action == "snapshots":
        asyncio.run(list_snapshots(store, as_json=as_json))
    else:
        asyncio.run(delete_snapshot(store, words[-1], as_json=as_json))


def _backup_of(cluster: str, dir: Path, control: str | None) -> pb.BackupStatus:
    with connect(dir, control) as client:
        status = client.status(cluster)
    if not status.backup.url:
        raise CommandFailed(f"{cluster} has no backup configured: specify the URL of a backup")
    if status.encrypted:
        check_encrypted(status.backup.url)
    return status.backup


def check_encrypted(url: str) -> None:
    """Raise CommandFailed unless the backup has a key. A plaintext backup must not pass for an encrypted
    deployment's.
    """
    if asyncio.run(stored_key(open_objects(access_from_environment(url)))) is None:
        raise CommandFailed(
            f"the deployment is encrypted, but its backup at {url} has no key: the backup was damaged or replaced."
            " Put its object `key` back, or back up to an empty location"
        )


def _access(typed: str, dir: Path) -> pb.ObjectAccess:
    if typed.isalpha() and not Path(typed).is_dir():  # such as `on` or `status`
        raise CommandFailed(
            f"expected a URL, `off`, or no argument to show the backup; for a new directory, use ./{typed}"
        )
    access = access_from_environment(typed)
    if access.is_folder and Path(access.url).resolve().is_relative_to(dir.resolve()):
        raise CommandFailed(
            f"{access.url} is inside the data directory, and would be lost with it: choose a backup"
            " location outside it"
        )
    return pb.ObjectAccess(url=access.url, keys=access.keys)


def _wait_until_uploaded(client: ControlClient, cluster: str, vdl: int, *, quietly: bool) -> None:
    started_s = printed_s = progress_s = time.monotonic()
    while (found := client.status(cluster).backup).url:
        now_s = time.monotonic()
        has_commits = found.lsn == vdl or (found.lsn > vdl and found.behind_s < now_s - started_s)
        if found.lsn and has_commits and not found.lacks_options:
            return
        if not found.held_by:
            progress_s = now_s
        if now_s - progress_s > _STALL_TIMEOUT_S:
            raise CommandFailed(f"the backup is stalled, and keeps retrying: {found.held_by}")
        if now_s - printed_s >= _PROGRESS_INTERVAL_S and not quietly:
            console.print(backup_line(found), soft_wrap=True)
            printed_s = now_s
        time.sleep(_POLL_S)
    raise CommandFailed(f"{cluster} has no backup configured: start one with `sixfold backup URL`")
