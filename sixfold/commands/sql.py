"""`sixfold sql`: the engine's own client program, connected to the right instance."""

from typing import Annotated

import typer

from clients.deployment.engines import client_bindir, login_of, use_password
from clients.deployment.sql_target import status_and_address
from clients.reporting import notice
from cluster.engine import EngineName, Login, parse_engine_name
from cluster.errors import CommandFailed
from sixfold.connections.client_input import OUTCOME_UNKNOWN
from sixfold.display.output import print_json
from sixfold.engines import CLIENTS
from sixfold.options import AsJson, Cluster, Database, Deployment, complete_instance
from volume.ids import MAIN_VOLUME


def sql(
    deployment: Deployment,
    statement: Annotated[
        str | None,
        typer.Argument(metavar="SQL", help="The statement to run. Omit it for an interactive prompt."),
    ] = None,
    cluster: Cluster = MAIN_VOLUME,
    instance: Annotated[
        str | None,
        typer.Option(metavar="ID", autocompletion=complete_instance, help="Connect to this instance."),
    ] = None,
    reader: Annotated[bool, typer.Option("--reader", help="Connect to a reader.")] = False,
    at: Annotated[
        str | None, typer.Option(metavar="TIME", help="Query the database as of this point in time.")
    ] = None,
    database: Database = None,
    as_json: AsJson = False,
) -> None:
    """Run a statement, a script from standard input, or an interactive prompt, with psql or mysql.

    The script may come from pg_dump, pg_dumpall or mysqldump. The few
    statements that Sixfold cannot run are rewritten or skipped, with a notice.

    With --json, it prints the columns and rows of the last statement, with each
    value as text or null.

    Example:
        sixfold sql "SELECT count(*) FROM orders"
        sixfold sql --cluster dev < dump.sql
    """
    if as_json and statement is None:
        raise typer.BadParameter("--json requires the statement as an argument")
    data_dir = deployment.data_dir
    if deployment.control is None:
        use_password(data_dir)

    def run(name: str) -> bool:
        status, address = status_and_address(data_dir, deployment.control, name, instance, reader=reader)
        engine, login = parse_engine_name(status.engine), login_of(status.instances, database)
        bindir = "" if as_json else client_bindir(data_dir, status, downloads=True)
        try:
            if as_json:
                _print_result(engine, address, login, statement or "", read_only=at is not None)
            return as_json or CLIENTS[engine].run(
                address, login, bindir, statement, read_only=at is not None, is_chosen=database is not None
            )
        except KeyboardInterrupt:
            if at is None:
                notice(f"Ctrl-C cannot cancel a commit, so {OUTCOME_UNKNOWN}")
            raise

    if at is None:
        done = run(cluster)
    elif instance is not None or reader:
        raise typer.BadParameter("--at queries a temporary clone: omit --instance and --reader")
    else:
        # Imported only here, so that other statements start quickly.
        from sixfold.cluster_steps.clones import clone_at

        with clone_at(cluster, at, deployment) as copy:
            done = run(copy)
    raise typer.Exit(0 if done else 1)


def _print_result(name: EngineName, address: str, login: Login, statement: str, *, read_only: bool) -> None:
    from operations.history.engine import Server
    from operations.history.past import history_engine

    engine = history_engine(name)
    try:
        print_json(engine.result(Server(name, address, login), statement, read_only=read_only)._asdict())
    except engine.ERROR as error:
        text = engine.error_text(error)
        if engine.is_disconnect(error) and not read_only:
            text = f"{text.rstrip('.')}. The connection was lost, so {OUTCOME_UNKNOWN}"
        raise CommandFailed(text) from error
