"""`sixfold backup`: turns a cluster's continuous backup on or off, or shows it."""

import json
import time
from pathlib import Path
from typing import Annotated, Final

import typer

from clients.as_json import json_object
from proto import archive_pb2 as pb
from runtime.object_access import access_from_environment
from sixfold.console import console
from sixfold.control_client import ControlClient
from sixfold.errors import CommandFailed
from sixfold.layout import parse_size
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, control_address
from sixfold.status import backup_line
from volume.ids import MAIN_VOLUME
from volume.limits import MIB

_LOOK_S: Final = 0.25
_TELL_S: Final = 5.0
_HELD_S_MAX: Final = 60.0


def _rate(text: str) -> int:
    try:
        rate = parse_size(text.strip().removesuffix("/s"))
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error
    if not MIB <= rate < 2**63:
        raise typer.BadParameter(f"{text}: choose a size such as 20MiB, at least 1MiB")
    return rate


def backup(
    where: Annotated[
        str | None,
        typer.Argument(
            metavar="[URL|off]", help="A folder, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH."
        ),
    ] = None,
    rate: Annotated[
        int | None,
        typer.Option(
            parser=_rate, metavar="SIZE", help="Copy at most this much a second, besides log. At first 64MiB."
        ),
    ] = None,
    wait: Annotated[
        bool, typer.Option("--wait", help="Return when the backup has all commits made so far.")
    ] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print one JSON object; null without a backup.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Back a cluster up continuously, or show how far its backup is.

    Keys come from the environment, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. `off` deletes nothing.
    """
    if rate and where in (None, "off"):
        raise typer.BadParameter("name the backup's URL, too", param_hint="--rate")
    with ControlClient(control_address(dir, control)) as client:
        before = client.status(cluster)
        if not before.HasField("volume"):
            raise CommandFailed(f"no cluster is called {cluster!r}; `sixfold clusters` lists them")
        if where == "off":
            client.set_backup(pb.SetBackupRequest(cluster=cluster, off=True))
        elif where is not None:
            client.set_backup(
                pb.SetBackupRequest(cluster=cluster, access=_access(where, dir), bytes_per_s=rate or 0)
            )
        if wait and where != "off":
            _wait(client, cluster, before.vdl, quietly=as_json)
        found = client.status(cluster).backup
    if as_json:
        typer.echo(json.dumps(json_object(found) if found.url else None))
        return
    if before.backup.url not in ("", found.url):
        console.out(f"The backup to {before.backup.url} has ended. What is there stays.")
    if where not in (None, "off") and not wait:
        console.out(
            f"{cluster} is backed up to {found.url} from now on. `sixfold status` shows how far that is."
        )
    else:
        console.print(backup_line(found), soft_wrap=True)


def _access(typed: str, dir: Path) -> pb.ObjectAccess:
    if typed.isalpha() and not Path(typed).is_dir():  # such as `on` or `status`
        raise CommandFailed(
            f"name a URL, `off`, or nothing to see the backup; for a new folder write ./{typed}"
        )
    access = access_from_environment(typed)
    if access.is_folder and Path(access.url).resolve().is_relative_to(dir.resolve()):
        raise CommandFailed(
            f"{access.url} would be lost with the cluster's folder; choose a place outside it"
        )
    return pb.ObjectAccess(url=access.url, keys=access.keys)


def _wait(client: ControlClient, cluster: str, vdl: int, *, quietly: bool) -> None:
    began_s = told_s = moved_s = time.monotonic()
    while (found := client.status(cluster).backup).url:
        now_s = time.monotonic()
        if found.lsn and (found.lsn == vdl or (found.lsn > vdl and found.behind_s < now_s - began_s)):
            return
        if not found.held_by:
            moved_s = now_s
        if now_s - moved_s > _HELD_S_MAX:
            raise CommandFailed(f"the backup is held up, and goes on trying: {found.held_by}")
        if now_s - told_s >= _TELL_S and not quietly:
            console.print(backup_line(found), soft_wrap=True)
            told_s = now_s
        time.sleep(_LOOK_S)
    raise CommandFailed(f"{cluster} has no backup; `sixfold backup URL` begins one")
