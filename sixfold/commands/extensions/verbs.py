"""Manage PostgreSQL's extensions.

Example:
    sixfold extensions
    sixfold extensions add postgis
"""

from typing import Annotated

import typer
from rich.text import Text

from clients.deployment.readiness import status_with_retry
from operations.postgres.extensions import list_all
from sixfold.cluster_steps.events import reporting_warnings
from sixfold.commands.extensions.extensions import add_extensions, open_writer
from sixfold.commands.extensions.reindex import rebuild_stale_indexes
from sixfold.commands.extensions.s3_access import requested_access, set_access, show_access
from sixfold.display.output import console, json_result, new_table, print_json
from sixfold.options import AsJson, Cluster, Database, Deployment
from volume.ids import MAIN_VOLUME


def list_(deployment: Deployment, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False) -> None:
    """List the extensions that are installed, or that can be added.

    Example:
        sixfold extensions list
    """
    with open_writer(deployment, cluster) as (_, _, writer):
        found = list_all(writer.sql_address, writer.login.user, writer.login.database)
    if as_json:
        print_json([each._asdict() | {"version": each.version or None} for each in found])
        return
    table = new_table("name", "version", "installed in", "description")
    for each in sorted(found, key=lambda it: (not it.installed, bool(it.version))):
        where = (name if it == each.version else f"{name} ({it})" for name, it in each.installed.items())
        table.add_row(*map(Text, (each.name, each.version or "download", ", ".join(where), each.description)))
    console.print(table)


def add(
    deployment: Deployment,
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="The extensions, such as postgis.")],
    database: Database = None,
    allow_older: Annotated[
        bool, typer.Option("--allow-older", help="Accept a package that needs an older minor release.")
    ] = False,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Add extensions to a cluster.

    It downloads what is missing on every machine, preloads the libraries that
    need it, and runs CREATE EXTENSION. A download or a new library restarts the
    instances, one after another.

    Example:
        sixfold extensions add postgis vector
    """
    with json_result(as_json) as result, open_writer(deployment, cluster) as (client, status, writer):
        with reporting_warnings(client, cluster, result):
            result |= add_extensions(
                client, status, writer, names, database or writer.login.database, allow_older
            )
        if any(each.report.stale_indexes for each in status_with_retry(client, cluster).instances):
            how = deployment.command("extensions reindex", cluster=cluster)
            console.out(f"The collation library has changed. Rebuild the affected indexes: {how}")


def s3(
    deployment: Deployment,
    import_from: Annotated[
        list[str] | None,
        typer.Option(
            metavar="URL|all", help="Allow imports from s3://BUCKET or s3://BUCKET/DIRECTORY. Repeatable."
        ),
    ] = None,
    export_to: Annotated[
        list[str] | None, typer.Option(metavar="URL|all", help="Allow exports to this location. Repeatable.")
    ] = None,
    endpoint: Annotated[
        str | None, typer.Option(metavar="URL", help="The S3 server. Default: that of `up --aws-fallback`.")
    ] = None,
    off: Annotated[bool, typer.Option("--off", help="Allow nothing, and delete the keys.")] = False,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Show or replace what the extension aws_s3 may read and write.

    With --endpoint, the keys and the region come from AWS_ACCESS_KEY_ID,
    AWS_SECRET_ACCESS_KEY and AWS_REGION.

    Example:
        sixfold extensions s3 --import-from s3://data --export-to s3://data/out
    """
    has_locations = bool(import_from or export_to)
    if (off and has_locations) or (endpoint is not None and not (endpoint and has_locations)):
        raise typer.BadParameter(
            "give --import-from or --export-to, with an optional --endpoint; or only --off"
        )
    with json_result(as_json, cluster=cluster) as result, deployment.connect() as client:
        if off or has_locations:
            set_access(client, cluster, requested_access(import_from or (), export_to or (), endpoint or ""))
        result |= show_access(client, cluster)


def reindex(deployment: Deployment, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False) -> None:
    """Rebuild the indexes that `status` reports after a collation change.

    Statements on a table wait while one of its indexes is rebuilt.

    Example:
        sixfold extensions reindex
    """
    with json_result(as_json, cluster=cluster) as result:
        stale = rebuild_stale_indexes(deployment, cluster)
        result["rebuilt"] = [each._asdict() for each in stale]
        console.out("Queries use all indexes again." if stale else "No index needs to be rebuilt.")
