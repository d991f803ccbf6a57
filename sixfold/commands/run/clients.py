"""Puts the client programs of a cluster's own engine version first in a program's PATH.

They get a directory of their own, because the engine's also has programs such as `openssl`.
"""

import json
import os
import shlex
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from clients.deployment.engines import client_bindir
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from operations.client_programs import client_program
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from runtime.programs import PACKAGES
from sixfold.commands.run import mysql_login
from sixfold.temporary.cluster import RunningCluster, cleanup_process

_PROGRAMS: Final = {
    EngineName.POSTGRES: "psql pg_dump pg_dumpall pg_restore pg_isready createdb dropdb createuser dropuser",
    EngineName.MYSQL: "mysql mysqldump mysqladmin mysqlimport",
}


@contextmanager
def with_clients(
    cluster: RunningCluster, environment: Mapping[str, str], bindir: str | None
) -> Iterator[dict[str, str]]:
    """Yield the environment with the clients, whose directory is removed however this process exits.

    Without a `bindir`, it asks the cluster for its version.
    """
    bindir = _bindir(cluster) if bindir is None else bindir
    folder = Path(tempfile.mkdtemp(prefix="sixfold-clients-"))
    with cleanup_process(shlex.join(["rm", "-rf", str(folder)])):
        yield add_clients(folder, cluster.engine, bindir, environment)


def add_clients(
    folder: Path, engine: EngineName, bindir: str, environment: Mapping[str, str]
) -> dict[str, str]:
    """Fill an empty directory, and return the environment that uses it."""
    for name in _PROGRAMS[engine].split():
        with suppress(CommandFailed):  # the machine may have no clients, if the deployment is elsewhere
            program = os.path.abspath(client_program(PACKAGES[engine], name, bindir))
            if engine is EngineName.MYSQL:
                words = shlex.join([sys.executable, "-P", "-m", mysql_login.__name__, program])
                _write(folder / name, os.fsencode(f'#!/bin/sh\nexec {words} "$@"\n'), 0o700)
            else:
                (folder / name).symlink_to(program)
    variables = {"PATH": os.pathsep.join([str(folder), *os.get_exec_path(environment)])}
    if engine is EngineName.MYSQL:  # for a client that is started by its path
        _write(file := folder / "login.cnf", mysql_login.login_file(environment), 0o600)
        variables[mysql_login.VARIABLE] = str(file)
    return {**environment, **variables}


def _write(file: Path, content: bytes, mode: int) -> None:
    file.touch(mode)
    file.write_bytes(content)


def _bindir(cluster: RunningCluster) -> str:
    if cluster.commands.is_temporary:
        instances = cluster.first_status()["instances"]
    else:  # a clone token may not use `status`
        instances = [json.loads(cluster.run("clusters", "show", "--json"))]
    status = ClusterStatus(engine=cluster.engine)
    for each in instances:
        report = status.instances.add().report
        report.engine_version = each["engine_version"] or ""
        report.extensions.extend(each.get("extensions") or ())
    return client_bindir(DataDirectory(cluster.folder), status)
