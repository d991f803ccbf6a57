"""`sixfold up`: starts a deployment, and waits until its writer accepts connections."""

import shlex
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from clients.capacity import capacity_from
from cluster.engine import EngineName, Login
from cluster.processes import DesiredState
from cluster.writer_group import MEMBERS_MAX
from launcher.data_directory import DataDirectory, DeploymentSpec
from proto import status_pb2 as pb
from proto.capacity_pb2 import Capacity
from sixfold.api_access import lines_to_paste, parse_api
from sixfold.client_programs import how_to_type
from sixfold.commands.capacity import (
    Gateway,
    MaxAcu,
    MinAcu,
    PauseAfter,
    QuietClients,
    apply,
    capacity_request,
    check_new_capacity,
)
from sixfold.commands.status import status_of
from sixfold.control_client import ControlClient
from sixfold.display.command_hints import command
from sixfold.display.output import console
from sixfold.display.pause_status import pause_lines
from sixfold.display.status_warnings import warnings
from sixfold.engines import EngineOption, how_to_connect, how_to_reach, login_of
from sixfold.errors import CommandFailed
from sixfold.local import machine_up
from sixfold.local.foreground import run_in_foreground
from sixfold.local.layout import BASE_PORT_MAX, BASE_PORTS, parse_size
from sixfold.local.settings import Settings
from sixfold.local.starting import check_exists, start
from sixfold.local.stop import stop
from sixfold.master_key import MasterKeyCommand, MasterKeyFile, key_source, use_master_key
from sixfold.options import DEFAULT_DIR, Dir, control_address
from sixfold.parsing.hosts import own_address, parse_address, parse_zone
from sixfold.parsing.locales import parse_locale
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME
from volume.limits import (
    GIB,
    LOCAL_CACHE_BYTES,
    LOCAL_CACHE_BYTES_MAX,
    MIB,
    PAGE_SIZE_BYTES,
    SEGMENT_BYTES_MAX,
)

SEGMENT_BYTES_MIN: Final = 64 * 1024

# Headings of option groups in --help.
_ENGINE: Final = "Database engine"
_STORAGE: Final = "Storage"
_NETWORK: Final = "Network and machines"


def _segment_size(text: str) -> int:
    try:
        size = parse_size(text)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error
    if size < SEGMENT_BYTES_MIN or size % PAGE_SIZE_BYTES:
        raise typer.BadParameter(
            f"invalid size {text}: it must be at least {SEGMENT_BYTES_MIN} bytes, and a multiple of {PAGE_SIZE_BYTES}"
        )
    if size > SEGMENT_BYTES_MAX:
        raise typer.BadParameter(f"invalid size {text}: it must be less than 16TiB")
    return size


def _local_cache_mib(text: str) -> int:
    try:
        size = 0 if text.strip().lower() == "off" else parse_size(text)
    except ValueError as error:
        raise typer.BadParameter(f"{error}, or off") from error
    if size and not MIB <= size <= LOCAL_CACHE_BYTES_MAX:
        raise typer.BadParameter(
            f"invalid size {text}: choose from 1MiB to {LOCAL_CACHE_BYTES_MAX // GIB}GiB, or off"
        )
    return size // MIB


Set = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=VALUE",
        help="Set a PostgreSQL or MySQL parameter. Repeatable. It is saved until NAME= removes it; \"NAME=''\" sets an empty value.",
        rich_help_panel=_ENGINE,
    ),
]
Postgres = Annotated[
    str | None,
    typer.Option(
        metavar="BINDIR",
        help="Directory with your own PostgreSQL binaries, version 15 or newer.",
        rich_help_panel=_ENGINE,
    ),
]
MySql = Annotated[
    str | None,
    typer.Option(
        metavar="BINDIR",
        help="Directory with your own MySQL binaries, version 8.4 or newer.",
        rich_help_panel=_ENGINE,
    ),
]
BasePort = Annotated[
    int | None,
    typer.Option(
        min=1024,
        max=BASE_PORT_MAX,
        help=f"SQL port; all other ports are offsets from it. Default: {BASE_PORTS[EngineName.POSTGRES]},"
        f" or {BASE_PORTS[EngineName.MYSQL]} for MySQL.",
        rich_help_panel=_NETWORK,
    ),
]
Detach = Annotated[
    bool, typer.Option("--detach", help="Run in the background, and return when the database is ready.")
]
Api = Annotated[
    str | None,
    typer.Option(
        parser=parse_api,
        metavar="ADDRESS",
        help="Address of the AWS APIs and the web console: PORT or HOST:PORT. It is saved. Default: the"
        " base port plus 17, on loopback.",
        rich_help_panel=_NETWORK,
    ),
]


def engine_options(set: list[str] | None, postgres: str | None, mysql: str | None) -> Settings:
    """Parse the options that `up` shares with `restore` and `follow`."""
    for setting in set or []:
        name, equals, _ = setting.partition("=")
        if not equals or not name.strip():
            raise typer.BadParameter(f"{setting!r} is not NAME=VALUE, such as max_connections=200")
    return Settings(
        engine_settings=tuple(set or []),
        postgres=postgres and str(Path(postgres).resolve()),
        mysql=mysql and str(Path(mysql).resolve()),
    )


def up(
    dir: Dir = DEFAULT_DIR,
    engine: EngineOption = None,
    readers: Annotated[int, typer.Option(min=0, max=15, help="Minimum number of readers.")] = 0,
    writers: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=MEMBERS_MAX,
            help="MySQL only: run 3 or more writers, each on its own volume. It is saved.",
        ),
    ] = None,
    detach: Detach = False,
    existing: Annotated[
        bool,
        typer.Option(
            "--existing", help="Fail if the data directory has no deployment, instead of creating one."
        ),
    ] = False,
    segment_size: Annotated[
        int | None,
        typer.Option(
            parser=_segment_size,
            metavar="SIZE",
            help="Size of a protection group. Default: 10GiB.",
            rich_help_panel=_STORAGE,
        ),
    ] = None,
    set: Set = None,
    postgres: Postgres = None,
    mysql: MySql = None,
    locale: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            help="Collation of a new PostgreSQL cluster: a language such as sv-SE, or C for byte order."
            " Default: language-neutral.",
            rich_help_panel=_ENGINE,
        ),
    ] = None,
    local_cache: Annotated[
        int | None,
        typer.Option(
            parser=_local_cache_mib,
            metavar="SIZE",
            help=f"Size of each instance's page cache on local disk, or off. It is saved. Default: {LOCAL_CACHE_BYTES // GIB}GiB.",
            rich_help_panel=_STORAGE,
        ),
    ] = None,
    base_port: BasePort = None,
    api: Api = None,
    listen: Annotated[
        str | None,
        typer.Option(
            metavar="ADDRESS",
            help="This machine's address or host name, which lets other machines join. It is saved.",
            rich_help_panel=_NETWORK,
        ),
    ] = None,
    az: Annotated[
        str | None,
        typer.Option(
            "--az",
            parser=parse_zone,
            metavar="AZ",
            help="With --listen: this machine's availability zone. Default: az1.",
            rich_help_panel=_NETWORK,
        ),
    ] = None,
    master_key_file: MasterKeyFile = None,
    master_key_command: MasterKeyCommand = None,
    gateway: Gateway = None,
    min_acu: MinAcu = None,
    max_acu: MaxAcu = None,
    pause_after: PauseAfter = None,
    quiet_clients: QuietClients = None,
) -> None:
    """Start a deployment: six storage nodes in three zones, a control plane and a writer.

    The engine is downloaded on first use, and is fixed for the data directory.
    With --listen, other machines can join. On a machine that has joined, this
    command starts that machine.
    """
    if existing:
        check_exists(DataDirectory(dir))
    written = None if listen is None else parse_address(listen)
    if written and written.port:
        base_port = _port_of_listen(written.port, base_port)
    settings = replace(
        engine_options(set, postgres, mysql),
        engine=engine,
        segment_size=segment_size,
        base_port=base_port,
        readers=readers,
        writers=writers,
        locale=locale and parse_locale(locale),
        local_cache_mib=local_cache,
        api=api,
        listen=own_address(written.host) if written else None,
        az=az,
    )
    spec = capacity_request(gateway, min_acu, max_acu, pause_after, quiet_clients)
    _check_spec(spec, DataDirectory(dir), writers or 1)
    use_master_key(DataDirectory(dir), key_source(master_key_file, master_key_command))
    run(dir, settings, detach=detach, capacity=spec)


def _port_of_listen(port: int, base_port: int | None) -> int:
    if base_port not in (None, port) or not 1024 <= port <= BASE_PORT_MAX:
        raise typer.BadParameter(
            "the port in --listen is the base port: it must match --base-port, and be between 1024 and"
            f" {BASE_PORT_MAX}"
        )
    return port


def _check_spec(spec: Capacity | None, folder: DataDirectory, writers: int) -> None:
    if not folder.exists():
        check_new_capacity(spec)
    if spec and capacity_from(spec).has_gateway and writers > 1:
        raise CommandFailed("a multi-writer cluster supports neither the gateway nor auto-pause")


def run(dir: Path, settings: Settings, *, detach: bool, capacity: Capacity | None = None) -> None:
    """Start the deployment, print the next steps, and stay in the foreground unless `detach` is set."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # handle SIGTERM like Ctrl-C
    folder = DataDirectory(dir)
    started, missing = start(folder, settings)
    if capacity is not None:
        _give_capacity(folder, capacity, started=started)
    spec = folder.load()
    found = status_of(folder)
    notes = warnings(found)
    if spec.machine and not found.machines:  # no control plane responds
        found.endpoint = spec.endpoint
        found.machines.add(host=spec.machine.host)
    state = "running" if started else f"already running in {folder.path}"
    console.out(missing or f"Sixfold is {state}. Connect with:")
    for line in what_next(spec, folder, login_of(found.instances), found):
        console.out(line)
    for line in machine_up.how_to_join(spec, found, folder) if spec.machine else ():
        console.out(line)
    for process in spec.processes:
        if process.wanted in (DesiredState.KILLED, DesiredState.PAUSED):
            start_it = command("start", process.id, dir=dir)
            console.out(f"{process.id} is {process.wanted}: start it with `{start_it}`")
    for warning in notes:
        console.print(warning, soft_wrap=True)
    for line in pause_lines(found)[:1] if found.paused else ():
        console.out(line)
    if started and not detach:
        run_in_foreground(folder, spec)


def _give_capacity(folder: DataDirectory, capacity: Capacity, *, started: bool) -> None:
    try:
        with ControlClient(control_address(folder.path)) as client:
            apply(client, MAIN_VOLUME, capacity, is_here=True, restart=started)
    except InvalidRequest:
        if started:
            stop(folder, folder.load())
        raise


def what_next(
    spec: DeploymentSpec, folder: DataDirectory, login: Login, found: pb.ClusterStatus | None = None
) -> list[str]:
    """Return the commands to try next, ready to copy."""
    where = "" if folder.path == DEFAULT_DIR.resolve() else f" --dir {shlex.quote(str(folder.path))}"
    return [
        *(
            how_to_reach(found, folder)
            if found and found.machines
            else how_to_connect(spec.engine, spec.endpoint, login, folder)
        ),
        f'  {how_to_type(Path(sys.argv[0]))} sql{where} "SELECT 1"',
        f"  {how_to_type(Path(sys.argv[0]))} status{where}",
        f"  {how_to_type(Path(sys.argv[0]))} down{where}",
        *lines_to_paste(spec, folder),
    ]
