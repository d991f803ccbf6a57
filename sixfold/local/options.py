"""The options of the commands that start a deployment: `up`, `join`, `restore` and `follow`."""

import os
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from cluster.engine import EngineName
from cluster.routing.ports import BASE_PORT_MAX, BASE_PORTS
from sixfold.local.api_access import parse_api
from sixfold.local.settings import Settings
from volume.quorum import COPY_CHOICES

# Each declares an option under its heading in --help.
engine_option: Final = partial(typer.Option, rich_help_panel="Database engine")
network_option: Final = partial(typer.Option, rich_help_panel="Network and machines")
Set = Annotated[
    list[str] | None,
    engine_option(
        metavar="NAME=VALUE",
        help="Set a PostgreSQL or MySQL parameter. Repeatable. It is saved until NAME= removes it; \"NAME=''\" sets an empty value.",
    ),
]
Postgres = Annotated[
    str | None,
    engine_option(metavar="BINDIR", help="Directory with your own PostgreSQL binaries, version 15 or newer."),
]
MySql = Annotated[
    str | None,
    engine_option(metavar="BINDIR", help="Directory with your own MySQL binaries, version 8.0.30 or newer."),
]
BasePort = Annotated[
    int | None,
    network_option(
        min=1024,
        max=BASE_PORT_MAX,
        help=f"SQL port; all other ports are offsets from it. Default: {BASE_PORTS[EngineName.POSTGRES]},"
        f" or {BASE_PORTS[EngineName.MYSQL]} for MySQL.",
    ),
]
Detach = Annotated[
    bool, typer.Option("--detach", help="Run in the background, and return when the database is ready.")
]
Api = Annotated[
    str | None,
    network_option(
        parser=parse_api,
        metavar="ADDRESS",
        help="Address of the AWS APIs and the web console: PORT or HOST:PORT. It is saved. Default: the"
        " base port plus 17, on loopback.",
    ),
]


def _parse_dns(text: str) -> str:
    try:
        return "" if text.strip().lower() == "off" else parse_api(text)
    except typer.BadParameter:
        raise typer.BadParameter(f"{text!r} is not a port, HOST:PORT such as 10.0.0.1:53, or off") from None


Dns = Annotated[
    str | None,
    network_option(
        parser=_parse_dns,
        metavar="ADDRESS",
        help="Serve DNS for names such as cluster.sixfold and reader.NAME.sixfold on this UDP address: PORT or"
        " HOST:PORT. It is saved until `off` removes it.",
    ),
]


def _parse_cache_dir(text: str) -> str:
    if text.strip().lower() == "off":
        return ""
    if not (os.path.isdir(text) and os.access(text, os.W_OK | os.X_OK)):
        raise typer.BadParameter(f"{text!r} is not a writable directory: create it first, or specify off")
    return str(Path(text).resolve())


CacheDir = Annotated[
    str | None,
    typer.Option(
        rich_help_panel="Storage",
        parser=_parse_cache_dir,
        metavar="DIR",
        help="Directory on a separate disk for this machine's local caches and readers' overlays. It is saved"
        " until `off` removes it.",
    ),
]


def parse_copies(text: str) -> int:
    if text.strip() not in map(str, COPY_CHOICES):
        raise typer.BadParameter(f"{text!r} is not 1, 3 or 6")
    return int(text)


Copies = Annotated[
    int | None,
    typer.Option(
        rich_help_panel="Storage",
        parser=parse_copies,
        metavar="1|3|6",
        help="Copies that a new deployment keeps. Choose 3 for three disks, and 1 only for disposable data. Default: 6.",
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
