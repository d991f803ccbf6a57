"""Runs the script of `clone --prepare` and `reset` in a staging clone (control_plane/state/clusters/clones.py)."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from cluster.volume_names import USER_NAME
from launcher.data_directory import DataDirectory
from operations.clusters.temporary_clone import TemporaryClone, temporary_clone
from operations.deployment.control_client import ControlClient
from operations.deployment.sql_target import connection_target
from operations.errors import CommandFailed
from operations.history.engine import Server
from proto.clusters_pb2 import (
    GetPrepareScriptReply,
    GetPrepareScriptRequest,
    MakeClusterReply,
    MakeClusterRequest,
)
from runtime.files.user_files import read_text
from sixfold.clusters.clones import make_cluster
from sixfold.engines import use_password

_SCRIPT_BYTES_MAX: Final = 200 * 1024

_COMMIT: Final = {
    EngineName.POSTGRES: "\n;SET client_min_messages = error; COMMIT;\n",
    EngineName.MYSQL: "\n\\g\nCOMMIT \\g\n",
}
"""The end of every script. Otherwise a script that lacks its last COMMIT would succeed, and change nothing."""


def read_script(file: Path) -> str:
    script = read_text(file)
    if not script.strip():
        raise CommandFailed(f"{file} is empty, so it would prepare nothing")
    if len(json.dumps(script)) > _SCRIPT_BYTES_MAX:
        raise CommandFailed(f"{file} is too large: a script may have about {_SCRIPT_BYTES_MAX // 1024} KiB")
    return script


def stored_script(client: ControlClient, clone: str) -> str | None:
    """Return the script that the clone was prepared with last, if any."""
    reply = client.ask(GetPrepareScriptRequest(cluster=clone), GetPrepareScriptReply)
    return reply.script if reply.HasField("script") else None


@contextmanager
def staging_clone(
    client: ControlClient, source: str, time_us: int, script: str, dir: Path, control: str | None
) -> Iterator[TemporaryClone]:
    """Run the script in a new clone that admits only administrators, and delete that clone when the block exits."""
    with temporary_clone(client, source, time_us, dir, control, is_staging=True) as clone:
        if not all(each.report.is_staging for each in clone.wait(client, dir).instances):
            raise CommandFailed(
                "--prepare needs this release of Sixfold on every machine: upgrade them first"
            )
        _prepare(clone.name, script, dir, control)
        yield clone


def make_prepared_clone(
    script: str, dir: Path, control: str | None, client: ControlClient, request: MakeClusterRequest
) -> MakeClusterReply:
    """Like `make_cluster`, but the clone starts with the result of the script, and stores it for `reset`."""
    if not USER_NAME.fullmatch(request.name) or any(each.name == request.name for each in client.describe()):
        raise CommandFailed(
            f"cannot copy {request.source}: the name {request.name!r} is not valid, or is in use"
        )
    with staging_clone(client, request.source, request.at.time_us, script, dir, control) as staging:
        request.source = staging.name
        request.ClearField("at")
        request.prepare_script = script
        created = make_cluster(client, request)
    created.landed.time_us = staging.time_us
    return created


def _prepare(name: str, script: str, dir: Path, control: str | None) -> None:
    if control is None:
        use_password(DataDirectory(dir))
    server = Server(*connection_target(DataDirectory(dir), control, name, None, reader=False))
    where = ["--control", control] if control else ["--dir", str(dir)]
    sql = [sys.executable, "-P", "-m", "sixfold", "sql", "--cluster", name, *where]
    if (
        subprocess.run(sql, input=(script + _COMMIT[server.engine]).encode(), stdout=sys.stderr).returncode
        != 0
    ):
        raise CommandFailed("the script has failed, so nothing was changed")
    if server.engine is EngineName.MYSQL:
        from operations.mysql.statistics import renew_statistics
    else:
        from operations.postgres.statistics import renew_statistics
    renew_statistics(server)
