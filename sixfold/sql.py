"""`sixfold sql`: PostgreSQL's own psql, connected to the right instance."""

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Annotated, Final

import typer

from launcher import pids
from launcher.local_cluster import ClusterFolder
from runtime.addresses import host_and_port
from sixfold.dumps import WHY_IN_PLACE, DumpAdapter, makes_tablespace_elsewhere
from sixfold.errors import CommandFailed, OlderCluster
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir
from sixfold.psql import client_program, login_of
from sixfold.script_parts import Script
from sixfold.status import ask_instances, status_of
from volume.database import Login
from volume.ids import MAIN_VOLUME

_CHUNK_BYTES: Final = 64 * 1024


def sql(
    statement: Annotated[str | None, typer.Argument(metavar="SQL", help="Without it, a prompt.")] = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    instance: Annotated[str | None, typer.Option(metavar="ID", help="Ask this instance.")] = None,
    reader: Annotated[bool, typer.Option("--reader", help="Ask a reader.")] = False,
    at: Annotated[str | None, typer.Option(metavar="TIME", help="Read the database as it was then.")] = None,
    control: Control = None,
) -> None:
    """Run a statement, a script from standard input, or a prompt, with psql.

    The script may come from pg_dump or pg_dumpall. Its tablespaces are made
    inside the volume.
    """
    if at is None:
        done = _psql(*_server(ClusterFolder(dir), control, cluster, instance, reader=reader), statement)
    elif instance is not None or reader:
        raise typer.BadParameter("--at reads from a copy: leave out --instance and --reader")
    else:
        from sixfold.clusters import past  # imported only here, so that other statements start quickly

        with past(cluster, at, dir, control) as copy:
            done = _psql(
                *_server(ClusterFolder(dir), control, copy, None, reader=False), statement, read_only=True
            )
    raise typer.Exit(0 if done else 1)


def _server(
    folder: ClusterFolder, control: str | None, cluster: str, instance: str | None, *, reader: bool
) -> tuple[str, Login]:
    """The address of the cluster's writer, of one of its readers, or of the instance of this name."""
    if control is not None:
        found = status_of(folder, cluster, control)
        if not found.endpoint:
            raise CommandFailed(f"no cluster called {cluster!r} has a writer; `sixfold clusters` lists them")
        instances, endpoint = list(found.instances), found.endpoint
        addresses = {each.id: each.report.sql_address for each in instances if each.report.sql_address}
    else:  # this works while the control plane is down
        spec = folder.load()
        if not any(pids.find(folder, each.id) for each in spec.processes):
            raise CommandFailed("nothing runs: `sixfold up` starts it")
        try:
            instances = list(status_of(folder, cluster).instances)
        except OlderCluster:
            instances = ask_instances(folder, cluster)
        endpoint, addresses = spec.endpoint_of(cluster), {each.id: each.sql for each in spec.instances}
    login = login_of(instances)
    if reader:
        for each in instances:
            if each.report.state == "ok" and each.report.role == "reader":
                return each.report.sql_address, login
        for each in instances:
            if each.report.state == "ok" and each.report.follows:
                return each.report.sql_address, login
        raise CommandFailed("no reader answers: `sixfold add-reader` starts one")
    if instance is None:
        return endpoint, login
    if instance not in addresses:
        raise CommandFailed(f"no instance is called {instance!r}; there are {', '.join(addresses)}")
    return addresses[instance], login


def _psql(address: str, login: Login, statement: str | None, *, read_only: bool = False) -> bool:
    """Let psql run a statement; without one, a prompt, or a script from standard input.

    False: a statement failed, or no connection was made.
    """
    host, port = host_and_port(address)
    words = [str(client_program("psql")), "-h", host, "-p", str(port), "-U", login.user, "-d", login.database]
    environment = {**os.environ, "PGAPPNAME": "sixfold sql"}
    if read_only:
        options = f"{os.environ.get('PGOPTIONS', '')} -c default_transaction_read_only=on"
        environment["PGOPTIONS"] = options.strip()
    if statement is not None:
        return _run_statement(words, environment, statement)
    if not sys.stdin.isatty():
        return _run_script(
            words, environment, DumpAdapter(login.user.encode(), login.database.encode(), _tell)
        )
    return subprocess.run(words, env=environment, check=False).returncode == 0


def _run_statement(psql: list[str], environment: dict[str, str], statement: str) -> bool:
    done = (
        subprocess.run([*psql, "--no-psqlrc", "-c", statement], env=environment, check=False).returncode == 0
    )
    if not done and any(map(makes_tablespace_elsewhere, Script([os.fsencode(statement)]).parts())):
        _tell(f"{WHY_IN_PLACE}; write LOCATION '' to make the tablespace inside the volume")
    return done


def _run_script(psql: list[str], environment: dict[str, str], adapter: DumpAdapter) -> bool:
    words = [*psql, "--no-psqlrc", "-v", "ON_ERROR_STOP=1", "-f", "-"]
    process = subprocess.Popen(words, env=environment, stdin=subprocess.PIPE)
    assert process.stdin is not None
    script = Script(_standard_input(process.stdin), os.environb.get(b"PGCLIENTENCODING", b""))
    try:
        with suppress(BrokenPipeError):  # psql has ended before the script, and has said why
            process.stdin.writelines(map(adapter.adapted, script.parts()))
            process.stdin.close()
        return process.wait() == 0
    except KeyboardInterrupt:
        with suppress(subprocess.TimeoutExpired):
            process.wait(timeout=1)  # psql got Ctrl-C too, and cancels its statement
        raise
    finally:
        process.kill()  # at the end of its input, psql would run half a statement
        with suppress(BrokenPipeError):
            process.stdin.close()


def _standard_input(to_psql: IO[bytes]) -> Iterator[bytes]:
    """The input as it arrives. Before each wait, psql gets all that is ready. Raises BrokenPipeError if psql ends."""
    events = select.poll()
    events.register(sys.stdin, select.POLLIN)
    events.register(to_psql, select.POLLERR)
    while True:
        to_psql.flush()
        if to_psql.fileno() in dict(events.poll()):
            raise BrokenPipeError
        if not (chunk := os.read(sys.stdin.fileno(), _CHUNK_BYTES)):
            return
        yield chunk


def _tell(line: str) -> None:
    print(f"sixfold: {line}", file=sys.stderr)
