"""The engines, as the command line knows them: their names, their programs, and how users connect."""

import re
from collections.abc import Mapping
from typing import Annotated, Final, Protocol
from urllib.parse import quote

import typer

from clients.deployment.engines import client_bindir, login_of
from cluster.engine import EngineName, Login, parse_engine_name
from cluster.engines.software import DEFAULT_SERIES, OFFERED
from cluster.states import MachineState
from proto import status_pb2 as pb
from runtime import programs
from runtime.data_directory import DataDirectory
from runtime.network.addresses import address_at, host_and_port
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

    def run(
        self,
        address: str,
        login: Login,
        bindir: str,
        statement: str | None,
        *,
        read_only: bool,
        is_chosen: bool,
    ) -> bool:
        """Run a statement; without one, open a prompt or run a script from standard input.

        `is_chosen` means that the user has named the database. Returns False if a statement or the connection failed.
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


def connection_lines(engine: EngineName, address: str, login: Login, bindir: str) -> list[str]:
    """A command that opens a prompt, and a URL for drivers."""
    client = CLIENTS[engine]
    return [
        f"  {client.typed_command(address, login, bindir)}",
        f"  {client.URL_SCHEME}://{quote(login.user, safe='')}@{address}/{quote(login.database, safe='')}",
    ]


def _machine_connection_lines(status: pb.ClusterStatus, data_dir: DataDirectory, login: Login) -> list[str]:
    """Return connection instructions. Every machine routes the endpoint's port to the writer, so a client
    needs only one reachable machine.
    """
    engine, port = parse_engine_name(status.engine), host_and_port(status.endpoint)[1]
    addresses = [
        address_at(each.host, port)
        for each in status.machines
        if each.state not in (MachineState.LEAVING, MachineState.LOST)
    ]
    lines = CLIENTS[engine].lines_for_machines(addresses, login, client_bindir(data_dir, status))
    file = data_dir.password_file
    where = file if file.exists() else "the file `password` in each machine's data directory"
    return [*lines, f"  The password is in {where}"]


def writer_connection_lines(
    status: pb.ClusterStatus, data_dir: DataDirectory, database: str | None = None
) -> list[str]:
    """How to connect to the writer of this cluster."""
    login = login_of(status.instances, database)
    if status.machines and status.endpoint:
        return _machine_connection_lines(status, data_dir, login)
    return connection_lines(
        parse_engine_name(status.engine), status.endpoint, login, client_bindir(data_dir, status)
    )
