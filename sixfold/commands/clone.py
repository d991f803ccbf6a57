"""`sixfold clone`: copies a cluster as it is now, or as it was at an earlier time."""

import math
from pathlib import Path
from typing import Annotated

import typer

from cluster.errors import CommandFailed
from operations.times import parse_duration
from sixfold.cluster_steps.capacity import (
    NO_CAPACITY_OPTIONS,
    CapacityOptions,
    capacity_request,
    check_new_capacity,
)
from sixfold.cluster_steps.clones import CloneOptions, clone_and_report
from sixfold.cluster_steps.isolation import Isolated
from sixfold.options import AsJson, At, Cluster, Database, Deployment, NewCluster, NoWait
from volume.ids import MAIN_VOLUME

Ttl = Annotated[
    str | None,
    typer.Option(metavar="LENGTH", help="Delete the clone after this time, such as '2 hours' or '7 days'."),
]
Prepare = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="Run this SQL script, such as masking, before anyone can connect."),
]
Upgrade = Annotated[
    str | None,
    typer.Option(
        metavar="VERSION", help="Upgrade the clone's engine, such as to 18. The source is unchanged."
    ),
]
LoginRole = Annotated[
    str | None,
    typer.Option(
        metavar="ROLE", help="Give this existing role a password for this clone only, and print its URL."
    ),
]
Reuse = Annotated[
    bool,
    typer.Option(
        "--reuse", help="If the clone exists, keep its data and capacity, and renew --ttl and --login."
    ),
]


def clone(
    deployment: Deployment,
    new: NewCluster,
    at: At = None,
    ttl: Ttl = None,
    prepare: Prepare = None,
    upgrade: Upgrade = None,
    login: LoginRole = None,
    database: Database = None,
    reuse: Reuse = False,
    isolated: Isolated = None,
    cluster: Cluster = MAIN_VOLUME,
    capacity_options: CapacityOptions = NO_CAPACITY_OPTIONS,
    no_wait: NoWait = False,
    as_json: AsJson = False,
) -> None:
    """Create a copy-on-write clone of a cluster. No data is copied.

    The clone and its source are independent, and either can be deleted first.
    The clone is isolated: it connects to no other server. Its subscriptions,
    foreign servers, WAL archiving and scheduled jobs are also disabled. The
    command lists these, and how to enable them.

    Example:
        sixfold clone dev --ttl '7 days'
        sixfold clone last-night --at 'yesterday 23:00'
    """
    check_new_capacity(capacity := capacity_request(capacity_options))
    options = CloneOptions(
        cluster,
        new,
        at,
        _parse_ttl(ttl),
        capacity,
        upgrade,
        _read_script(prepare),
        login,
        database,
        reuse,
        no_wait,
        is_isolated=isolated is not False,
    )
    _check_clone(options)
    clone_and_report(options, deployment, as_json=as_json)


def _parse_ttl(ttl: str | None) -> int:
    ttl_s = 0 if ttl is None else math.ceil(parse_duration(ttl).total_seconds())
    if ttl is not None and not ttl_s:
        raise CommandFailed("--ttl must be above zero; omit it to keep the clone indefinitely")
    return ttl_s


def _read_script(file: Path | None) -> str | None:
    if file is None:
        return None
    from sixfold.cluster_steps.scripts import read_script  # other clones start sooner

    return read_script(file)


def _check_clone(options: CloneOptions) -> None:
    if options.no_wait and (options.script is None or options.upgrade or options.login):
        raise typer.BadParameter("--no-wait needs --prepare, and excludes --upgrade and --login")
    if options.reuse and (options.at or options.script or options.upgrade):
        raise typer.BadParameter("--reuse keeps a clone's data, so it excludes --at, --prepare and --upgrade")
