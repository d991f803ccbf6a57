"""`sixfold extensions`: lists PostgreSQL's extensions, and adds them to a cluster."""

import json
from collections.abc import Sequence
from typing import Annotated, Final

import typer
from rich.text import Text

from cluster.engine import EngineName
from launcher.data_directory import DataDirectory
from proto.instance_pb2 import StatusReply
from proto.status_pb2 import ClusterStatus
from sixfold.control_client import ControlClient
from sixfold.display.command_hints import command
from sixfold.display.disabled import text_output
from sixfold.display.output import console, new_table
from sixfold.engines import use_password
from sixfold.errors import CommandFailed
from sixfold.local.readiness import resume_and_wait, status_with_retry
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from volume.ids import MAIN_VOLUME

_ALIASES: Final = {"pgvector": "vector"}


def extensions(
    action: Annotated[str, typer.Argument(metavar="list|add", show_default=False)] = "list",
    names: Annotated[
        list[str] | None, typer.Argument(metavar="NAME...", help="The extensions to add, such as postgis.")
    ] = None,
    database: Annotated[
        str | None, typer.Option(metavar="NAME", help="The database to create them in. Default: main.")
    ] = None,
    allow_older: Annotated[
        bool, typer.Option("--allow-older", help="Accept a package that needs an older minor release.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """List PostgreSQL's extensions, or add some.

    `add` downloads what is missing on every machine, preloads the libraries
    that need it, and runs CREATE EXTENSION. A download or a new library
    restarts the instances, one after another.
    """
    import psycopg  # slow to import, and `sixfold --help` does not need it

    if action not in ("list", "add") or bool(names) != (action == "add"):
        raise typer.BadParameter("expected `extensions` or `extensions add NAME...`")
    if action == "list" and (database or allow_older):
        raise typer.BadParameter("--database and --allow-older apply only to `extensions add`")
    if control is None:
        use_password(DataDirectory(dir))
    with connect(dir, control) as client:
        status, writer = _status_and_writer(client, cluster)
        try:
            if not names:
                _print_list(writer, as_json=as_json)
                return
            names = [*dict.fromkeys(_ALIASES.get(name, name) for name in names)]
            with text_output(as_json=as_json):
                result = _add(client, status, writer, names, database or writer.login.database, allow_older)
                if any(each.report.stale_indexes for each in status_with_retry(client, cluster).instances):
                    how = command("reindex", dir=dir, control=control, cluster=cluster)
                    console.out(f"The collation library has changed. Rebuild the affected indexes: {how}")
        except psycopg.Error as error:
            raise CommandFailed(str(error)) from error
    if as_json:
        typer.echo(json.dumps(result))


def _status_and_writer(client: ControlClient, cluster: str) -> tuple[ClusterStatus, StatusReply]:
    status = client.status(cluster)
    if status.engine == EngineName.MYSQL:
        raise CommandFailed(
            "extensions apply only to PostgreSQL: load a plugin of MySQL with `--set plugin_load_add=FILE`"
        )
    if status.paused:
        status = resume_and_wait(client, cluster, "`sixfold extensions`", with_readers=True)
    for each in status.instances:
        if each.report.role == "writer" and each.report.serves:
            return status, each.report
    raise CommandFailed(status.trouble or "no writer is accepting connections: see `sixfold status`")


def _print_list(writer: StatusReply, *, as_json: bool) -> None:
    from sixfold.postgres.extensions import list_all

    found = list_all(writer.sql_address, writer.login.user, writer.login.database)
    if as_json:
        typer.echo(json.dumps([each._asdict() | {"version": each.version or None} for each in found]))
        return
    table = new_table("name", "version", "installed in", "description")
    for each in sorted(found, key=lambda it: (not it.installed, bool(it.version))):
        where = (name if it == each.version else f"{name} ({it})" for name, it in each.installed.items())
        table.add_row(*map(Text, (each.name, each.version or "download", ", ".join(where), each.description)))
    console.print(table)


def _add(
    client: ControlClient,
    status: ClusterStatus,
    writer: StatusReply,
    names: Sequence[str],
    database: str,
    allows_older: bool,
) -> dict[str, object]:
    from sixfold.postgres.adding_extensions import ExtensionInstaller

    installer = ExtensionInstaller(client, status, writer, database, names)
    installer.prepare(allows_older=allows_older)
    created = {} if writer.follows else installer.create()
    for name, version in created.items():
        console.out(f"The database {database} of {status.cluster} has {name} {version}.")
    if writer.follows:
        console.out(
            f"This region can load {', '.join(names)}. The same command in the primary region creates them."
        )
    elif installer.restarted and status.HasField("regions"):
        console.out("Run the same command in every other region.")
    return {
        "cluster": status.cluster,
        "database": database,
        "extensions": created,
        "restarted": installer.restarted,
    }
