"""Queries and changes the extensions of a PostgreSQL server. The functions raise psycopg.Error."""

from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Identifier, Literal

from cluster.errors import CommandFailed
from runtime.network.addresses import host_and_port
from runtime.programs import DEBIAN_EXTENSIONS
from runtime.sql.postgres import WITH_USERS_RESULTS, connect

Session = psycopg.Connection[Any]

PACKAGE_OF: Final = dict.fromkeys(
    ("address_standardizer", "postgis", "postgis_raster", "postgis_tiger_geocoder", "postgis_topology"),
    "postgis",
) | dict.fromkeys(("pg_cron", "pg_partman", "pgaudit"), DEBIAN_EXTENSIONS)
"""The extensions that need a download, each with its package of `cluster.engines.software.ADDONS`."""

PRELOADED: Final = frozenset(
    (
        "citus",
        "pg_cron",
        "pg_hint_plan",
        "pg_squeeze",
        "pg_stat_statements",
        "pgaudit",
        "pglogical",
        "timescaledb",
    )
)
"""The extensions that work only if the server has loaded the library of the same name at its start."""

_PRELOAD: Final = "shared_preload_libraries"
_CONNECT_S: Final = 10


class Extension(NamedTuple):
    """An extension, as `sixfold extensions` lists it."""

    name: str
    version: str
    """The version that CREATE EXTENSION installs; empty if the extension needs a download."""
    installed: dict[str, str]
    """Its version in each database that has it."""
    description: str


def open_session(address: str, user: str, database: str) -> Session:
    host, port = host_and_port(address)
    return connect(
        kind=WITH_USERS_RESULTS,
        host=host,
        port=port,
        user=user,
        dbname=database,
        connect_timeout=_CONNECT_S,
    )


def available(session: Session) -> dict[str, Extension]:
    """Return the extensions that the server's binaries include."""
    rows = session.execute("SELECT name, default_version, comment FROM pg_catalog.pg_available_extensions")
    return {name: Extension(name, version, {}, comment or "") for name, version, comment in rows}


def list_all(address: str, user: str, database: str) -> list[Extension]:
    """Return every extension that is available, can be downloaded, or is installed in any database."""
    with open_session(address, user, database) as session:
        found = {
            name: Extension(name, "", {}, f"part of the package {it}") for name, it in PACKAGE_OF.items()
        }
        found |= available(session)
        databases = session.execute(
            "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1"
        ).fetchall()
    for (each,) in databases:
        with open_session(address, user, each) as session:
            for name, version in session.execute("SELECT extname, extversion FROM pg_catalog.pg_extension"):
                found.setdefault(name, Extension(name, "", {}, "its files are missing")).installed[each] = (
                    version
                )
    return [found[name] for name in sorted(found)]


def libraries_in(setting: str) -> list[str]:
    """Parse a value of shared_preload_libraries."""
    return [name for each in setting.split(",") if (name := each.strip().strip('"'))]


def not_loaded(session: Session, names: Collection[str]) -> list[str]:
    """Return those of the extensions whose library the server must still preload."""
    ((setting,),) = session.execute("SELECT pg_catalog.current_setting(%s)", [_PRELOAD])
    loaded = {each.removeprefix("$libdir/").removesuffix(".so") for each in libraries_in(setting)}
    return [name for name in names if name in PRELOADED and name not in loaded]


def check_preloadable(session: Session, names: Sequence[str], parameters: Collection[str]) -> None:
    """Raise CommandFailed if the user manages the preloaded libraries elsewhere. `parameters` are the cluster's."""
    ((source,),) = session.execute("SELECT source FROM pg_catalog.pg_settings WHERE name = %s", [_PRELOAD])
    if source == "command line" or _PRELOAD in parameters:
        where = "`sixfold up --set`" if source == "command line" else "the cluster's parameter group"
        raise CommandFailed(
            f"{_PRELOAD} comes from {where}: add {', '.join(names)} there, restart the instances, and repeat this command"
        )


def preload(session: Session, names: Sequence[str]) -> None:
    """Make the next start load these libraries. ALTER SYSTEM writes to the volume, so every copy loads them, too."""
    configured = session.execute(
        "SELECT setting FROM pg_catalog.pg_file_settings WHERE name = %s ORDER BY seqno DESC LIMIT 1",
        [_PRELOAD],
    ).fetchone()
    libraries = dict.fromkeys([*libraries_in(configured[0] if configured else ""), *names])
    if "pg_cron" in names:  # it can be created only in the database that this setting names
        database = Literal(session.info.dbname)
        # Before version 17, ALTER SYSTEM accepts a library's setting only if the session knows its name.
        session.execute(SQL("SET cron.database_name = {}").format(database))
        session.execute(SQL("ALTER SYSTEM SET cron.database_name = {}").format(database))
    session.execute(
        SQL(f"ALTER SYSTEM SET {_PRELOAD} = {{}}").format(SQL(", ").join(map(Literal, libraries)))
    )


def create(session: Session, name: str) -> str:
    """Create the extension and those that it requires, unless the database has it. Return its version."""
    session.execute(SQL("CREATE EXTENSION IF NOT EXISTS {} CASCADE").format(Identifier(name)))
    ((version,),) = session.execute(
        "SELECT extversion FROM pg_catalog.pg_extension WHERE extname = %s", [name]
    )
    return str(version)
