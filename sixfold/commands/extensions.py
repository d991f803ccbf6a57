"""Manage PostgreSQL's extensions.

Example:
    sixfold extensions
    sixfold extensions add postgis
"""

from typing import Annotated

import typer
from rich.text import Text

from operations.deployment.readiness import status_with_retry
from operations.postgres.extensions import list_all
from operations.reporting import command
from sixfold.clusters.events import reporting_warnings
from sixfold.clusters.extensions import add_extensions, open_writer
from sixfold.clusters.reindex import rebuild_stale_indexes
from sixfold.display.output import console, json_result, new_table, print_json
from sixfold.options import DEFAULT_DIR, AsJson, Cluster, Control, Dir
from volume.ids import MAIN_VOLUME


def list_(
    dir: Dir = DEFAULT_DIR, cluster: Cluster = MAIN_VOLUME, control: Control = None, as_json: AsJson = False
) -> None:
    """List the extensions that are installed, or that can be added.

    Example:
        sixfold extensions list
    """
    with open_writer(dir, control, cluster) as (_, _, writer):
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
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="The extensions, such as postgis.")],
    database: Annotated[
        str | None, typer.Option(metavar="NAME", help="The database to create them in. Default: main.")
    ] = None,
    allow_older: Annotated[
        bool, typer.Option("--allow-older", help="Accept a package that needs an older minor release.")
    ] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Add extensions to a cluster.

    It downloads what is missing on every machine, preloads the libraries that
    need it, and runs CREATE EXTENSION. A download or a new library restarts the
    instances, one after another.

    Example:
        sixfold extensions add postgis vector
    """
    with json_result(as_json) as result, open_writer(dir, control, cluster) as (client, status, writer):
        with reporting_warnings(client, cluster, result):
            result |= add_extensions(
                client, status, writer, names, database or writer.login.database, allow_older
            )
        if any(each.report.stale_indexes for each in status_with_retry(client, cluster).instances):
            how = command("extensions reindex", dir=dir, control=control, cluster=cluster)
            console.out(f"The collation library has changed. Rebuild the affected indexes: {how}")


def reindex(
    dir: Dir = DEFAULT_DIR, control: Control = None, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False
) -> None:
    """Rebuild the indexes that `status` reports after a collation change.

    Statements on a table wait while one of its indexes is rebuilt.

    Example:
        sixfold extensions reindex
    """
    with json_result(as_json, cluster=cluster) as result:
        stale = rebuild_stale_indexes(dir, control, cluster)
        result["rebuilt"] = [each._asdict() for each in stale]
        console.out("Queries use all indexes again." if stale else "No index needs to be rebuilt.")
