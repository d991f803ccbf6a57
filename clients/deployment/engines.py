"""Finds and downloads an engine's programs, and the login for its instances."""

import os
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from itertools import product

from clients.instance import login_from
from cluster.engine import EngineName, Login, parse_engine_name
from cluster.engines.software import DEFAULT_SERIES, DEFAULT_SOFTWARE, OFFERED, Software, series_of
from cluster.errors import CommandFailed
from proto import status_pb2 as pb
from runtime import programs
from runtime.data_directory import DataDirectory
from runtime.password_file import read_password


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


def login_of(
    instances: Iterable[pb.Instance], database: str | None = None, last: Login | None = None
) -> Login:
    """Return the user and database to connect with. Users may have renamed or dropped the initial ones.

    `database` is the user's choice, and `last` applies while no writer runs.
    """
    reported = (login_from(each.report.login) for each in instances if each.report.role == "writer")
    login = next(reported, last or Login())
    return login._replace(database=database or login.database)


def running_version(status: pb.ClusterStatus) -> str:
    """Return the release that the writer runs, or else any instance; empty if none reports one."""
    reports = sorted((each.report for each in status.instances), key=lambda it: it.role != "writer")
    return next((each.engine_version for each in reports if each.engine_version), "")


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
