"""`sixfold create`, `clone`, `snapshot`, `backtrack`, `window` and `delete`.

A clone or a snapshot is a fork: a new volume that starts as another one was at a point in time. The control
plane creates it.
"""

import math
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from cluster.engine import EngineName, parse_engine_name
from cluster.software import parse_version, series_of
from launcher.data_directory import DataDirectory
from proto import control_pb2 as pb
from proto.clusters_pb2 import MakeClusterRequest
from sixfold.capacity import (
    Gateway,
    MaxAcu,
    MinAcu,
    PauseAfter,
    QuietClients,
    capacity_request,
    check_new_capacity,
)
from sixfold.catch_up import catch_up
from sixfold.clones import (
    ClusterMaker,
    clone_and_report,
    explaining_early_times,
    make_cluster,
    wait_for_new_cluster,
)
from sixfold.control_client import SLOW_S_MAX
from sixfold.display.command_hints import command
from sixfold.display.disabled import AsJson, print_disabled, print_json, text_output
from sixfold.display.output import console, print_lines
from sixfold.engines import (
    AuroraDefaults,
    EngineVersion,
    fetch_for,
    parse_engine,
    running_version,
    writer_connection_lines,
)
from sixfold.errors import CommandFailed
from sixfold.local.readiness import status_with_retry, wait_for_writer
from sixfold.options import DEFAULT_DIR, At, Cluster, Control, Dir, connect
from sixfold.parsing.times import format_duration, format_time, format_time_us, parse_duration, parse_time_us
from volume.errors import ImportRuns, no_such_cluster
from volume.ids import MAIN_VOLUME

NewName = Annotated[str, typer.Argument(metavar="NEW", help="The new cluster's name.")]


def create(
    new: NewName,
    engine: Annotated[
        EngineName | None,
        typer.Option(
            metavar="NAME", parser=parse_engine, help="postgres or mysql. Default: the engine of `main`."
        ),
    ] = None,
    engine_version: EngineVersion = None,
    aurora_defaults: AuroraDefaults = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    gateway: Gateway = None,
    min_acu: MinAcu = None,
    max_acu: MaxAcu = None,
    pause_after: PauseAfter = None,
    quiet_clients: QuietClients = None,
) -> None:
    """Create an empty cluster on the same storage nodes, with either engine and any version."""
    started_s = time.monotonic()
    check_new_capacity(spec := capacity_request(gateway, min_acu, max_acu, pause_after, quiet_clients))
    with connect(dir, control) as client:
        chosen = engine or parse_engine_name(client.status().engine)
        version = "" if engine_version is None else parse_version(chosen, engine_version)
        if control is None:
            fetch_for(DataDirectory(dir), chosen, version)
        request = MakeClusterRequest(
            name=new, engine=chosen, engine_version=version, aurora_defaults=aurora_defaults, capacity=spec
        )
        created = make_cluster(client, request)
        status = wait_for_new_cluster(client, created.instance, new, dir, control)
    if version and series_of(chosen, running_version(status)) != series_of(chosen, version):
        raise CommandFailed(
            f"{new} was created with the default version, because an older release of Sixfold runs the control"
            " plane or the instance: delete it, upgrade Sixfold on every machine, and try again"
        )
    console.out(f"Created the empty {chosen.label} cluster {new} in {time.monotonic() - started_s:.1f} s.")
    print_lines(writer_connection_lines(status, DataDirectory(dir)))


def clone(
    new: NewName,
    at: At = None,
    ttl: Annotated[
        str | None,
        typer.Option(
            metavar="LENGTH", help="Delete the clone after this time, such as '2 hours' or '7 days'."
        ),
    ] = None,
    prepare: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Run this SQL script, such as masking, before anyone can connect."),
    ] = None,
    upgrade: Annotated[
        str | None,
        typer.Option(
            metavar="VERSION", help="Upgrade the clone's engine, such as to 18. The source is unchanged."
        ),
    ] = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    gateway: Gateway = None,
    min_acu: MinAcu = None,
    max_acu: MaxAcu = None,
    pause_after: PauseAfter = None,
    quiet_clients: QuietClients = None,
    as_json: AsJson = False,
) -> None:
    """Create a copy-on-write clone of a cluster. No data is copied.

    The clone and its source are independent, and either can be deleted first.
    Anything in the clone that would reach other servers is disabled, such as
    subscriptions, foreign servers, WAL archiving and scheduled jobs. The
    command lists these, and how to enable them.
    """
    ttl_s = 0 if ttl is None else math.ceil(parse_duration(ttl).total_seconds())
    if ttl is not None and not ttl_s:
        raise CommandFailed("--ttl must be above zero; omit it to keep the clone indefinitely")
    check_new_capacity(spec := capacity_request(gateway, min_acu, max_acu, pause_after, quiet_clients))
    make: ClusterMaker = make_cluster
    if prepare is not None:
        from sixfold.prepared_clones import make_prepared_clone, read_script  # other clones start sooner

        make = partial(make_prepared_clone, read_script(prepare), dir, control)
    clone_and_report(
        cluster,
        new,
        dir,
        control,
        at=at,
        ttl_s=ttl_s,
        capacity=spec,
        make=make,
        upgrade=upgrade,
        as_json=as_json,
    )


def snapshot(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The snapshot's name.")],
    at: At = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Create a snapshot of a cluster's current or past state. It is kept until you delete it."""
    with connect(dir, control) as client, explaining_early_times(client, cluster):
        catch_up(client, cluster, at)
        # MakeSnapshot has no point in time. An older control plane would ignore a new field for it.
        request = pb.ForkVolumeRequest(volume=cluster, name=name, at=pb.Moment(time_us=parse_time_us(at)))
        restore_point = client.ask(request, pb.ForkVolumeReply, SLOW_S_MAX).landed.time_us
    console.out(f"Created snapshot {name} of {cluster} as of {format_time_us(restore_point)}.")


def delete(
    name: Annotated[str, typer.Argument(metavar="NAME", help="A snapshot, or a cluster other than `main`.")],
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Permanently delete a cluster or a snapshot, and free its unshared space.

    `main` and clusters with deletion protection cannot be deleted. If the
    cluster has an import, its replication slot at the source is dropped first.
    """
    with connect(dir, control) as client:
        try:
            client.change(pb.DeleteClusterRequest(name=name))
        except ImportRuns:
            from sixfold.importing.cluster import ImportingCluster
            from sixfold.importing.cut_over import end_before_deletion

            end_before_deletion(ImportingCluster(client, name, dir, control))
            client.change(pb.DeleteClusterRequest(name=name))
    console.out(f"Deleted {name}.")


def backtrack(
    to: Annotated[
        str,
        typer.Argument(
            metavar="TIME", help="The point in time, such as 'yesterday 14:00' or '5 minutes ago'."
        ),
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the restore point, and change nothing.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Rewind a cluster in place to an earlier point in time. Clients must reconnect.

    Later changes are kept for the retention window, so another backtrack can
    undo this one. External replicas have already applied those changes, and
    must be rebuilt. Subscriptions are disabled, because they would skip the
    undone rows.
    """
    time_us, started_s = parse_time_us(to), time.monotonic()
    if dry_run and as_json:
        raise typer.BadParameter("--json cannot be combined with --dry-run")
    with connect(dir, control) as client, text_output(as_json=as_json):
        console.out(f"Requested time: {_with_offset(time_us / 1000000.0)}.")
        with explaining_early_times(client, cluster):
            if dry_run:
                request = pb.FindPointRequest(volume=cluster, at=pb.Moment(time_us=time_us))
                restore_point = client.ask(request, pb.FindPointReply, SLOW_S_MAX).landed.time_us
                console.out(f"Would backtrack {cluster} to {format_time_us(restore_point)}.")
                return
            reply = client.ask(
                pb.BacktrackRequest(cluster=cluster, time_us=time_us), pb.BacktrackReply, SLOW_S_MAX
            )
        wait_for_writer(client, reply.term, cluster)
        status, elapsed_s = status_with_retry(client, cluster), time.monotonic() - started_s
        undo = command(
            "backtrack", _with_offset(int(reply.left_s)), dir=dir, control=control, cluster=cluster
        )
        console.out(f"Backtracked {cluster} to {format_time_us(reply.landed.time_us)} in {elapsed_s:.1f} s.")
        print_disabled(status)
        console.out(f"To undo the backtrack: {undo}")
    if as_json:
        print_json(cluster, reply.landed.time_us, status)


def window(
    length: Annotated[
        str | None,
        typer.Argument(
            metavar="LENGTH",
            help="The retention window, such as '3 days' or '12 hours'; '0 s' keeps no history.",
        ),
    ] = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Show or change a cluster's retention window, which is one day by default.

    A longer window fills as time passes. Nearly full disks shorten it.
    """
    with connect(dir, control) as client:
        if length is not None:
            window_s = int(parse_duration(length).total_seconds())
            client.ask(pb.SetWindowRequest(volume=cluster, window_s=window_s), pb.SetWindowReply)
        found = next((each.volume for each in client.clusters() if each.volume.name == cluster), None)
    if found is None:
        raise CommandFailed(no_such_cluster(cluster))
    kept = f"{format_duration(found.window_s)} of history" if found.window_s else "no history"
    console.out(f"{cluster} retains {kept}.")
    if found.readable_since_s:
        console.out(f"The earliest restorable time is {format_time(found.readable_since_s)}.")


def _with_offset(time_s: float) -> str:
    """Format a local time with its UTC offset, so that it is unambiguous across zones and daylight saving
    time.
    """
    return str(datetime.fromtimestamp(time_s, UTC).astimezone())
