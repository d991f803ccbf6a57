"""Manage clusters: databases with their own volume, writer and readers.

Example:
    sixfold clusters
    sixfold clusters set main --set work_mem=64MB --deletion-protection
"""

import json
import time
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from clients.deployment.names import snapshot_names
from cluster.engine import EngineName, parse_engine_name
from cluster.errors import CommandFailed
from operations.clusters.software import described
from operations.times import format_time, parse_duration
from proto.clusters_pb2 import ChangeClusterRequest, MakeClusterRequest
from sixfold.branches.links import branch_states
from sixfold.cluster_steps.capacity import (
    NO_CAPACITY_OPTIONS,
    CapacityOptions,
    capacity_request,
    check_new_capacity,
)
from sixfold.cluster_steps.events import all_events, reporting_warnings, writer_changes
from sixfold.cluster_steps.isolation import Isolated
from sixfold.cluster_steps.lifecycle import check_not_stopped, create_cluster, delete_cluster, start_cluster
from sixfold.cluster_steps.prepared_clones import reset_clone, reset_from, schedule_refresh
from sixfold.cluster_steps.settings import parameters_of, restart_cluster
from sixfold.cluster_steps.urls import present_urls
from sixfold.commands.clusters.billing.estimate import DEFAULT_CLASS, estimate_cost
from sixfold.commands.clusters.billing.prices import OWN_PRICES, read_prices
from sixfold.commands.clusters.billing.table import print_bill
from sixfold.commands.clusters.changes import apply_changes, parse_parameters
from sixfold.commands.clusters.pruning import prune_branches
from sixfold.commands.clusters.scaling import (
    NO_SCALING_OPTIONS,
    NoAutoscaling,
    ScalingOptions,
    scaling_changes,
)
from sixfold.display.cluster_list import cluster_object, clusters_table
from sixfold.display.cluster_settings import (
    change_lines,
    parameter_notes,
    parameter_object,
    parameters_table,
    print_settings,
    settings_object,
)
from sixfold.display.output import confirm, console, json_result, print_json, print_lines, print_uncut
from sixfold.engines import AuroraDefaults, EngineVersion, parse_engine, writer_connection_lines
from sixfold.options import (
    AsJson,
    Database,
    Deployment,
    NewCluster,
    NoWait,
    Yes,
    complete_cluster,
    complete_source,
    is_typed,
    resolve_cluster_name,
)
from volume.ids import MAIN_VOLUME

_name: Final = partial(
    typer.Argument, metavar="NAME", callback=resolve_cluster_name, autocompletion=complete_cluster
)
Name = Annotated[str, _name(help="`main`, or another cluster.")]
OptionalName = Annotated[str, _name(envvar="SIXFOLD_CLUSTER", help="The cluster.")]
Parameters = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=VALUE",
        help="Set a PostgreSQL or MySQL parameter. Repeatable. NAME= resets it; \"NAME=''\" sets an empty value.",
    ),
]
Retention = Annotated[
    str | None,
    typer.Option(
        metavar="LENGTH",
        help="The retention window for backtracks and clones, such as '3 days'; '0 s' keeps no history.",
    ),
]
Refresh = Annotated[
    str | None,
    typer.Option(
        metavar="HH:MM|LENGTH|off",
        help="Reset a clone every day at this time (UTC), or at an interval such as '6 hours'.",
    ),
]
DeletionProtection = Annotated[
    bool | None,
    typer.Option("--deletion-protection/--no-deletion-protection", help="Refuse to delete the cluster."),
]


def list_(deployment: Deployment, as_json: AsJson = False) -> None:
    """List clusters and snapshots, with their source, git branch, expiry time and size.

    Example:
        sixfold clusters list
    """
    with deployment.connect() as client:
        found, branches = client.clusters(), branch_states(client)
    if as_json:
        print_json([cluster_object(each, branches.get(each.volume.name)) for each in found])
        return
    print_uncut(clusters_table(found, branches))
    if any(branch.is_gone for branch in branches.values()):
        console.out(f"`{deployment.command('clusters prune')}` deletes the clusters whose branches are gone.")


def show(
    deployment: Deployment,
    name: OptionalName = MAIN_VOLUME,
    database: Database = None,
    as_json: AsJson = False,
) -> None:
    """Show a cluster's addresses and settings.

    Example:
        sixfold clusters show dev
    """
    with deployment.connect() as client:
        found = described(client, name)
        if as_json:
            print_json(settings_object(found) | present_urls(client, found, database))
        else:
            print_settings(found)


def create(
    deployment: Deployment,
    new: NewCluster,
    engine: Annotated[
        EngineName | None,
        typer.Option(
            metavar="NAME", parser=parse_engine, help="postgres or mysql. Default: the engine of `main`."
        ),
    ] = None,
    engine_version: EngineVersion = None,
    aurora_defaults: AuroraDefaults = False,
    capacity_options: CapacityOptions = NO_CAPACITY_OPTIONS,
    database: Database = None,
    as_json: AsJson = False,
) -> None:
    """Create an empty cluster, with either engine and any version.

    It has the database `main`, and that of --database.

    Example:
        sixfold clusters create shop --engine mysql
    """
    started_s = time.monotonic()
    check_new_capacity(spec := capacity_request(capacity_options))
    request = MakeClusterRequest(
        name=new, engine=engine or "", aurora_defaults=aurora_defaults, capacity=spec
    )
    with json_result(as_json, cluster=new) as result, deployment.connect() as client:
        status = create_cluster(client, request, engine_version, deployment)
        result.update(engine=status.engine, endpoint=status.endpoint)
        label = parse_engine_name(status.engine).label
        console.out(f"Created the empty {label} cluster {new} in {time.monotonic() - started_s:.1f} s.")
        if database is not None:
            from sixfold.cluster_steps.databases import ensure_database  # other commands start sooner

            ensure_database(deployment, status, database)
        print_lines(writer_connection_lines(status, deployment.data_dir, database))


def set_(
    deployment: Deployment,
    name: OptionalName = MAIN_VOLUME,
    set: Parameters = None,
    retention: Retention = None,
    refresh: Refresh = None,
    deletion_protection: DeletionProtection = None,
    isolated: Isolated = None,
    capacity_options: CapacityOptions = NO_CAPACITY_OPTIONS,
    scaling_options: ScalingOptions = NO_SCALING_OPTIONS,
    no_autoscaling: NoAutoscaling = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Change parameters, retention, deletion protection, capacity or scaling.

    Omitted options keep their values. A change of isolation restarts the
    engines. On a single machine, enabling or disabling the gateway restarts
    the writer. Auto scaling removes only the readers that it added, once their
    sessions have closed or after 5 minutes.

    Example:
        sixfold clusters set dev --set work_mem=64MB
        sixfold clusters set dev --deletion-protection --retention '3 days'
    """
    scaling = scaling_changes(scaling_options)
    if no_autoscaling and scaling:
        raise typer.BadParameter("use either --no-autoscaling, or options such as --max-readers 4")
    request = ChangeClusterRequest(
        parameters=parse_parameters(set),
        window_s=None if retention is None else int(parse_duration(retention).total_seconds()),
        deletion_protection=deletion_protection,
        isolated=isolated,
        capacity=capacity_request(capacity_options),
        scaling=ChangeClusterRequest.AutoScaling() if no_autoscaling else None,
    )
    if not (request.ListFields() or scaling or refresh):
        raise typer.BadParameter("specify a setting to change; `sixfold clusters show` shows them")
    request.name = name
    with json_result(as_json) as result, deployment.connect() as client:
        if refresh:
            schedule_refresh(client, name, refresh, yes=yes)
        with reporting_warnings(client, name, result):
            found = apply_changes(client, request, scaling, is_here=deployment.control is None, yes=yes)
        result |= settings_object(found)
        print_lines(change_lines(request, found))
        if set:
            restart = deployment.command("clusters restart", name)
            print_lines(parameter_notes(parameters_of(client, name), restart))


def parameters(deployment: Deployment, name: OptionalName = MAIN_VOLUME, as_json: AsJson = False) -> None:
    """List the parameters that were set, and those that wait for a restart.

    The source of a value is `cluster` (`sixfold clusters set`), `instance` (the
    RDS API) or `deployment` (`sixfold up --set`). Each overrides those before it.
    Values from ALTER SYSTEM are not listed, and override the first two.

    Example:
        sixfold clusters parameters dev
    """
    with deployment.connect() as client:
        found = parameters_of(client, name)
    if as_json:
        print_json([parameter_object(each) for each in found])
    elif found:
        console.print(parameters_table(found))
    else:
        how = deployment.command("clusters set", name, "--set", "NAME=VALUE")
        console.out(f"All parameters of {name} have their defaults. Change one with `{how}`.")


def start(deployment: Deployment, name: Name, as_json: AsJson = False) -> None:
    """Start the instances of a stopped cluster.

    Example:
        sixfold clusters start dev
    """
    started_s = time.monotonic()
    with json_result(as_json, cluster=name) as result, deployment.connect() as client:
        status = start_cluster(client, name, deployment.dir)
        result.update(endpoint=status.endpoint, instances=[each.id for each in status.instances])
        done = f"Started {name} at {status.endpoint} in {time.monotonic() - started_s:.1f} s"
        console.out(f"{done if status.instances else status.trouble}.")


def stop(deployment: Deployment, name: Name, as_json: AsJson = False) -> None:
    """Shut down one cluster's instances. Its data and addresses are kept.

    It stays stopped until `sixfold clusters start`, even after `down` and `up`.

    Example:
        sixfold clusters stop dev
    """
    with json_result(as_json, cluster=name, stopped=True) as result, deployment.connect() as client:
        with reporting_warnings(client, name, result):
            client.change(ChangeClusterRequest(name=name, stopped=True))
        console.out(f"Stopped {name}. Start it with `{deployment.command('clusters start', name)}`.")


def restart(deployment: Deployment, name: Name, as_json: AsJson = False) -> None:
    """Restart the engines one at a time, to apply pending parameters.

    The readers come first. There is no failover, and clients must reconnect.

    Example:
        sixfold clusters restart dev
    """
    started_s = time.monotonic()
    with json_result(as_json, cluster=name) as result, deployment.connect() as client:
        check_not_stopped(client, name)
        with reporting_warnings(client, name, result):
            result["restarted"] = names = restart_cluster(client, name)
        done = f"Restarted {', '.join(names)} in {time.monotonic() - started_s:.1f} s."
        console.out(done if names else f"No engine of {name} is running, so nothing was restarted.")


def reset(
    deployment: Deployment,
    context: typer.Context,
    name: Annotated[str, _name(help="The cluster whose data is replaced.")],
    source: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="CLONE",
            autocompletion=complete_source,
            help="Take the data of this clone or snapshot, instead of the source's.",
        ),
    ] = None,
    prepare: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="Run this SQL script first, now and at later resets. Default: the last one."
        ),
    ] = None,
    database: Database = None,
    as_json: AsJson = False,
    yes: Yes = False,
    no_wait: NoWait = False,
) -> None:
    """Replace a clone's data with the newest data of its source. Clients must reconnect.

    The clone keeps its addresses, instances and parameters. If it was created
    with --prepare, that script runs again before anyone sees the new data. It
    begins in the same database, unless you choose another; SIXFOLD_DATABASE
    applies only to a new script. With --from, the command can also reset `main`.

    Example:
        sixfold clusters reset dev
        sixfold clusters reset main --from dev
    """
    if prepare is None and not is_typed(context, "database"):
        database = None  # a variable must not move a stored script, which may mask data
    if source is not None and (prepare or database or no_wait):
        raise typer.BadParameter("--from runs no script, so it excludes --prepare, --database and --no-wait")
    with (
        json_result(as_json) as result,
        deployment.connect() as client,
        reporting_warnings(client, name, result),
    ):
        if source is None:
            result |= reset_clone(client, name, prepare, database, deployment, yes=yes, no_wait=no_wait)
        else:
            result |= reset_from(client, name, resolve_cluster_name(context, source), deployment, yes=yes)


def delete(
    deployment: Deployment,
    name: Annotated[str, _name(help="A cluster other than `main`.")],
    yes: Yes = False,
    accepts_loss: Annotated[
        bool, typer.Option("--accept-loss", help="Delete it even if its backup cannot get the last commits.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Permanently delete a cluster, and free its unshared space.

    `main` and clusters with deletion protection cannot be deleted. If the
    cluster has an import, its replication slot at the source is dropped first.
    If it has a backup, that gets every commit first.

    Example:
        sixfold clusters delete dev
    """
    with json_result(as_json, deleted=name), deployment.connect() as client:
        if name in snapshot_names(client):
            raise CommandFailed(f"{name} is a snapshot: use `sixfold snapshots delete {name}`")
        confirm(
            f"The data and history of {name} will be lost. Its snapshots, clones and backup are kept.",
            yes=yes,
        )
        delete_cluster(client, name, deployment, accepts_loss=accepts_loss)
        console.out(f"Deleted {name}.")


def prune(deployment: Deployment, yes: Yes = False, as_json: AsJson = False) -> None:
    """Delete the clusters of `run --branch` whose branches git no longer has.

    It lists them, and asks first. Without a terminal, it needs --yes. A cluster
    stays if this machine cannot read its repository.

    Example:
        sixfold clusters prune
    """
    with json_result(as_json) as result, deployment.connect() as client:
        result["deleted"], problems = prune_branches(client, deployment, yes=yes)
    if problems:
        raise CommandFailed("; ".join(problems))


def events(
    deployment: Deployment,
    name: OptionalName = MAIN_VOLUME,
    everything: Annotated[
        bool, typer.Option("--all", help="Show the events of all clusters, instances and snapshots.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """List each change of writer or primary region, with reason and downtime.

    It also lists faults, and warnings such as an unclean shutdown.

    Example:
        sixfold clusters events --all
    """
    with deployment.connect() as client:
        found = sorted(
            all_events(client) if everything else writer_changes(client, name), key=lambda it: it[0]
        )
    if as_json:
        print_json([{"time_s": time_s, "message": " ".join(line.split())} for time_s, line in found])
    else:
        print_lines(f"{format_time(time_s)}  {line}" for time_s, line in found)


def bill(
    deployment: Deployment,
    name: Annotated[
        str, typer.Argument(metavar="NAME", autocompletion=complete_cluster, help="Show only this cluster.")
    ] = "",
    month: Annotated[
        str, typer.Option(metavar="YYYY-MM", help="The month to show (UTC). Default: the current month.")
    ] = "",
    prices: Annotated[
        Path | None,
        typer.Option(metavar="FILE", envvar="SIXFOLD_PRICES", help="A file with your own prices."),
    ] = None,
    size: Annotated[
        str,
        typer.Option(
            "--class",
            metavar="CLASS",
            help="Instance class to assume where none was set through the RDS API.",
        ),
    ] = DEFAULT_CLASS,
    acus: Annotated[
        float,
        typer.Option(
            metavar="N",
            help="ACUs to assume for db.serverless instances in clusters without a maximum capacity.",
        ),
    ] = 0.5,
    show_prices: Annotated[
        bool, typer.Option("--show-prices", help="Print the built-in price list.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Estimate this month's cost on Aurora Standard and I/O-Optimized.

    Example:
        sixfold clusters bill --class db.r6g.xlarge
    """
    if show_prices:
        print(OWN_PRICES.read_text(), end="")
        return
    found = estimate_cost(deployment, name, month, read_prices(prices or OWN_PRICES), size.strip(), acus)
    if as_json:
        print(json.dumps(found, indent=2, default=lambda number: f"{number:f}"))
    else:
        print_bill(found)
