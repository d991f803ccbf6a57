"""The engines, as the command line knows them: their names, their programs, and how users connect."""

import os
import re
import subprocess
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import product
from typing import Annotated, Final, Protocol
from urllib.parse import quote

import typer

from clients.instance import login_from
from cluster.engine import EngineName, Login, parse_engine_name
from cluster.engines.software import DEFAULT_SERIES, DEFAULT_SOFTWARE, OFFERED, Software, series_of
from cluster.states import MachineState
from db_instance.engines import programs
from launcher.data_directory import DataDirectory
from operations.errors import CommandFailed
from proto import status_pb2 as pb
from runtime.network.addresses import address_at, host_and_port
from runtime.password_file import read_password
from sixfold.connections import mysql, postgres


class EngineClient(Protocol):
    """The engine-specific part of the commands. `bindir` is the result of `client_bindir`."""

    @property
    def URL_SCHEME(self) -> str: ...

    @property
    def CATALOG_QUERY(self) -> str:
        """A query that reads stored data, and works in every database."""

    @property
    def OTHER_LOCALE(self) -> str:
        """The advice to print if --locale cannot be used."""

    def setting_name(self, written: str) -> str:
        """Return the canonical form of a setting's name."""

    def typed_command(self, address: str, login: Login, bindir: str) -> str:
        """Return a shell command that opens an interactive prompt."""

    def lines_for_machines(self, addresses: list[str], login: Login, bindir: str) -> list[str]:
        """Return a command and a URL for several machines, where each address routes to the writer."""

    def preload(self) -> None:
        """Import what `answers` needs."""

    def answers(self, address: str, timeout_s: int) -> bool:
        """Return whether the server accepts connections.

        Rejecting the user or database counts as accepting.
        """

    def run(self, address: str, login: Login, bindir: str, statement: str | None, *, read_only: bool) -> bool:
        """Run a statement; without one, open a prompt or run a script from standard input.

        Returns False if a statement or the connection failed.
        """


CLIENTS: Final[Mapping[EngineName, EngineClient]] = {EngineName.POSTGRES: postgres, EngineName.MYSQL: mysql}

_NAMES: Final = {
    **dict.fromkeys(("postgres", "postgresql", "pg", "pgsql", "psql"), EngineName.POSTGRES),
    "mysql": EngineName.MYSQL,
}


def parse_engine(text: str) -> EngineName:
    """Parse a name such as MySQL, postgresql, aurora-mysql or mysql8.4. Raises typer.BadParameter."""
    found = re.fullmatch(r"(?:aurora)?([a-z]+)([\d.]*)", re.sub(r"[\s_:@-]", "", text.lower()))
    if found is None or found[1] not in _NAMES:
        raise typer.BadParameter(f"unknown engine {text!r}: choose postgres or mysql")
    engine = _NAMES[found[1]]
    version = programs.PACKAGES[engine].version
    if found[2] and not f"{version}.".startswith(f"{found[2]}."):
        raise typer.BadParameter(
            f"this option names only the engine: write `--engine {engine} --engine-version {found[2]}`"
        )
    return engine


EngineOption = Annotated[
    EngineName | None,
    typer.Option(metavar="NAME", parser=parse_engine, help="postgres (the default) or mysql."),
]


_OFFERS: Final = " ".join(
    f"{it.label}: {', '.join(OFFERED[it])} (default {DEFAULT_SERIES[it]})." for it in EngineName
)
AuroraDefaults = Annotated[
    bool,
    typer.Option(
        "--aurora-defaults",
        help="Create the database with Aurora's default settings, roles and functions, as the RDS API does.",
    ),
]
EngineVersion = Annotated[
    str | None,
    typer.Option(
        metavar="VERSION",
        help=f"Version of a new cluster. {_OFFERS}",
    ),
]


def bindir_of(data_dir: DataDirectory, engine: EngineName) -> str:
    """Return the directory given with `up --postgres` or `up --mysql`; empty for the bundled binaries."""
    return data_dir.load().bindir(engine) if data_dir.exists() else ""


def client_bindir(data_dir: DataDirectory, status: pb.ClusterStatus, *, downloads: bool = False) -> str:
    """Return the directory with the client programs of the cluster's version; empty for the default ones.

    pg_dump refuses a newer server, and writes statements that an older one does not know. If this machine lacks
    the version, `downloads` fetches it.
    """
    engine, release = parse_engine_name(status.engine), running_version(status)
    own, series = bindir_of(data_dir, engine), series_of(engine, release)
    added = sorted({name for each in status.instances for name in each.report.extensions})
    for version, extensions in product(filter(None, (release, series)), (added, ())):
        package = programs.package_of(engine, version, extensions)
        if package.is_in(package.installed):
            return str(package.installed / "bin")
    if own or not downloads or series == DEFAULT_SERIES[engine] or series not in OFFERED[engine]:
        return own
    with suppress(CommandFailed):  # the reason was printed, and another version's client may do
        fetch(engine, Software(series))
    return client_bindir(data_dir, status)


def fetch(engine: EngineName, software: Software = DEFAULT_SOFTWARE) -> None:
    """Download the engine's binaries if they are missing, with progress on stderr. Raises CommandFailed."""
    package = programs.package_of(engine, software.version, software.extensions)
    if package.is_in(package.installed):
        return
    if subprocess.run(package.fetch_command(), check=False).returncode != 0:
        raise CommandFailed(
            f"{package.label} is not installed: try again, choose another location with XDG_DATA_HOME, or"
            f" use your own binaries with `sixfold up --{engine} BINDIR`"
        )


def fetch_for(data_dir: DataDirectory, engine: EngineName, version: str = "") -> None:
    """Download the engine unless the deployment uses the user's own binaries. An instance then decides whether
    they fit the version."""
    if not bindir_of(data_dir, engine):
        fetch(engine, Software(version))


def login_of(instances: Iterable[pb.Instance]) -> Login:
    """Return the user and database to connect with. Users may have renamed or dropped the initial ones."""
    return next(
        (login_from(each.report.login) for each in instances if each.report.role == "writer"), Login()
    )


def running_version(status: pb.ClusterStatus) -> str:
    """Return the release that the writer runs, or else any instance; empty if none reports one."""
    reports = sorted((each.report for each in status.instances), key=lambda it: it.role != "writer")
    return next((each.engine_version for each in reports if each.engine_version), "")


def connection_lines(engine: EngineName, address: str, login: Login, bindir: str) -> list[str]:
    """A command that opens a prompt, and a URL for drivers."""
    client = CLIENTS[engine]
    return [
        f"  {client.typed_command(address, login, bindir)}",
        f"  {client.URL_SCHEME}://{quote(login.user, safe='')}@{address}/{quote(login.database, safe='')}",
    ]


def _machine_connection_lines(status: pb.ClusterStatus, data_dir: DataDirectory) -> list[str]:
    """Return connection instructions. Every machine routes the endpoint's port to the writer, so a client
    needs only one reachable machine.
    """
    engine, login = parse_engine_name(status.engine), login_of(status.instances)
    port = host_and_port(status.endpoint)[1]
    addresses = [
        address_at(each.host, port)
        for each in status.machines
        if each.state not in (MachineState.LEAVING, MachineState.LOST)
    ]
    lines = CLIENTS[engine].lines_for_machines(addresses, login, client_bindir(data_dir, status))
    file = data_dir.password_file
    where = file if file.exists() else "the file `password` in each machine's data directory"
    return [*lines, f"  The password is in {where}"]


def use_password(data_dir: DataDirectory) -> None:
    """Pass the deployment's password, if any, to the clients that this command starts. Other users cannot
    read its environment.
    """
    if data_dir.password_file.exists():
        password = read_password(data_dir.password_file)
        os.environ.update(PGPASSWORD=password, MYSQL_PWD=password)
        # Without a machine, this is a secondary region of a deployment on several machines.
        if data_dir.load().machine:
            os.environ.setdefault("PGSSLMODE", "require")


def writer_connection_lines(status: pb.ClusterStatus, data_dir: DataDirectory) -> list[str]:
    """How to connect to the writer of this cluster."""
    if status.machines and status.endpoint:
        return _machine_connection_lines(status, data_dir)
    return connection_lines(
        parse_engine_name(status.engine),
        status.endpoint,
        login_of(status.instances),
        client_bindir(data_dir, status),
    )
