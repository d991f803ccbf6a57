"""`sixfold backtrack` and `restore`: return to a point in time, in place or in a new cluster."""

import time
from dataclasses import replace
from typing import Annotated

import typer

from clients.deployment.readiness import status_with_retry
from operations.times import format_time_us, parse_time_us
from sixfold.backup_steps.takeover import TakeOver
from sixfold.cluster_steps.clones import CloneOptions, clone_and_report
from sixfold.cluster_steps.events import reporting_warnings
from sixfold.cluster_steps.isolation import Isolated
from sixfold.commands.restore.backtrack import backtrack_cluster, find_restore_point, with_offset
from sixfold.display.disabled import print_copy_json, print_disabled
from sixfold.display.output import console, print_json, text_output
from sixfold.display.way_back import print_way_back, way_back_object
from sixfold.local.master_key import NO_KEY, KeyOptions, key_source
from sixfold.local.options import BasePort, Copies, MySql, Postgres, Set, engine_options
from sixfold.local.settings import Settings
from sixfold.options import AsJson, At, Cluster, Database, Deployment, complete_snapshot
from volume.ids import MAIN_VOLUME


def backtrack(
    deployment: Deployment,
    to: Annotated[
        str,
        typer.Argument(
            metavar="TIME", help="The point in time, such as 'yesterday 14:00' or '5 minutes ago'."
        ),
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the restore point, and change nothing.")
    ] = False,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Rewind a cluster in place to an earlier point in time. Clients must reconnect.

    Later changes are kept for the retention window, so another backtrack can
    undo this one. External replicas have already applied those changes, and
    must be rebuilt. Subscriptions are disabled, because they would skip the
    undone rows.

    Example:
        sixfold backtrack '10 minutes ago' --dry-run
    """
    time_us, started_s = parse_time_us(to), time.monotonic()
    warnings: dict[str, object] = {}
    with deployment.connect() as client, text_output(as_json=as_json):
        console.out(f"Requested time: {with_offset(time_us / 1e6)}.")
        if dry_run:
            time_us = find_restore_point(client, cluster, time_us)
            console.out(f"Would backtrack {cluster} to {format_time_us(time_us)}.")
        else:
            with reporting_warnings(client, cluster, warnings):
                reply = backtrack_cluster(client, cluster, time_us)
            time_us, status = reply.landed.time_us, status_with_retry(client, cluster)
            console.out(
                f"Backtracked {cluster} to {format_time_us(time_us)} in {time.monotonic() - started_s:.1f} s."
            )
            print_disabled(status)
            print_way_back("backtrack", cluster, status.way_back, deployment)
    if as_json and dry_run:
        print_json({"cluster": cluster, "time_s": time_us / 1e6})
    elif as_json:
        print_copy_json(cluster, time_us, status, way_back=way_back_object(status.way_back), **warnings)


SourceAndNew = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[SNAPSHOT] NEW",
        autocompletion=complete_snapshot,
        help="The names of the snapshot and of the new cluster.",
    ),
]
FromBackup = Annotated[
    str | None,
    typer.Option(
        "--from",
        metavar="URL",
        help="Backup location: a directory, s3://, gs:// or az://. Without NEW, show its contents.",
    ),
]


def restore(
    deployment: Deployment,
    names: SourceAndNew = None,
    url: FromBackup = None,
    at: At = None,
    take_over: TakeOver = False,
    isolated: Isolated = None,
    base_port: BasePort = None,
    copies: Copies = None,
    set: Set = None,
    postgres: Postgres = None,
    mysql: MySql = None,
    master_key: KeyOptions = NO_KEY,
    database: Database = None,
    as_json: AsJson = False,
) -> None:
    """Restore a snapshot or a backup into a new cluster. With --at, do a point-in-time restore.

    Within a cluster's retention window, no backup is needed: use `sixfold clone
    NEW --at TIME`.

    Only --take-over modifies the source. With --from, the cluster is
    available at once, and fetches its data in the background. If the data
    directory has no deployment, the command starts one, and takes --base-port,
    --copies, --set, --postgres and --mysql as `up` does.

    Example:
        sixfold restore before-release copy
        sixfold restore --from s3://bucket/shop --at 'yesterday 23:00' shop
    """
    names, key = names or [], key_source(*master_key)
    settings = replace(engine_options(set, postgres, mysql), base_port=base_port, copies=copies)
    _check_restore(names, url, at, take_over=take_over, starts=bool(key) or settings != Settings())
    is_isolated = isolated is not False
    if url is None:
        clone_and_report(
            CloneOptions(names[0], names[1], database=database, is_isolated=is_isolated),
            deployment,
            as_json=as_json,
        )
        return
    # Imported only here, so that the other commands start sooner.
    from sixfold.commands.restore.restore_report import describe_backup, restore_and_report

    if names:
        restore_and_report(
            url,
            names,
            at,
            deployment,
            settings,
            key,
            database,
            take_over=take_over,
            is_isolated=is_isolated,
            as_json=as_json,
        )
    else:
        describe_backup(url, at, deployment.dir, key, as_json=as_json)


def _check_restore(
    names: list[str], url: str | None, at: str | None, *, take_over: bool, starts: bool
) -> None:
    """`starts` means that an option for a new deployment was given."""
    if len(names) > 2 or (url is None and (len(names) != 2 or at or starts)):
        raise typer.BadParameter(
            "expected `restore SNAPSHOT NEW`, `restore --from URL [--at TIME] NEW`, or `clone NEW --at TIME`"
        )
    if at and len(names) == 2:
        raise typer.BadParameter("a snapshot has a fixed point in time: omit either --at or the snapshot")
    if take_over and not (url and names):
        raise typer.BadParameter("--take-over requires --from and the name of the new cluster")
