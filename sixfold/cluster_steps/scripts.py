"""Reads the script of `--prepare`, and runs it if the command does the work itself."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from clients.deployment.control_client import ControlClient
from cluster.engine import EngineName, parse_engine_name
from cluster.errors import CommandFailed, Declined
from operations.clusters.script_databases import split_database, with_database
from operations.clusters.scripts import check_needs_no_client
from operations.clusters.software import described
from runtime.files.user_files import checked_utf8, read_text
from sixfold.options import Deployment

_SCRIPT_BYTES_MAX: Final = 200 * 1024
_SESSION_VARIABLES: Final = ("PGOPTIONS", "PGTZ", "PGDATESTYLE", "PGCLIENTENCODING", "PGSERVICE")


def read_script(file: Path) -> str:
    script = checked_utf8(read_text(file), str(file))
    if not script.strip():
        raise CommandFailed(f"{file} is empty, so it would prepare nothing")
    if len(json.dumps(script)) > _SCRIPT_BYTES_MAX:
        raise CommandFailed(f"{file} is too large: a script may have about {_SCRIPT_BYTES_MAX // 1024} KiB")
    return script


def revised_script(
    client: ControlClient, cluster: str, stored: str, script: str | None, database: str | None
) -> str:
    """Return the script to run and store. A `script` or a `database` that is None stays as it is in `stored`."""
    if database is not None and not (database and database.isprintable()):
        raise CommandFailed(f"--database needs the name of a database, not {database!r}")
    engine = parse_engine_name(described(client, cluster).engine)
    old_database, old_script = split_database(engine, stored)
    return with_database(engine, database or old_database, script or old_script)


def run_with_client(deployment: Deployment, cluster: str, script: str) -> bool:
    where = ["--control", deployment.control] if deployment.control else ["--dir", str(deployment.dir)]
    sql = [sys.executable, "-P", "-m", "sixfold", "sql", "--cluster", cluster, *where]
    environment = os.environ | {"SIXFOLD_DATABASE": ""}  # the script names its database itself
    return subprocess.run(sql, input=script.encode(), env=environment, stdout=sys.stderr).returncode == 0


def why_script_runs_here(client: ControlClient, cluster: str, script: str | None) -> str:
    """Return why no worker could run the script as `sixfold sql` does here; empty if one can."""
    if script is None:
        return ""
    engine = parse_engine_name(described(client, cluster).engine)
    if engine is EngineName.POSTGRES and (names := list(filter(os.environ.get, _SESSION_VARIABLES))):
        return f"{names[0]} applies to the script"
    try:
        check_needs_no_client(engine, script)
    except Declined as reason:
        return str(reason)
    return ""
