"""Finds the writer that lists and adds PostgreSQL's extensions, and adds them."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import psycopg

from clients.deployment.control_client import ControlClient
from clients.deployment.engines import use_password
from clients.deployment.readiness import is_paused_or_resuming, resume_and_wait
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from operations.postgres.adding_extensions import ExtensionInstaller
from proto.instance_pb2 import StatusReply
from proto.status_pb2 import ClusterStatus
from sixfold.display.output import console
from sixfold.options import Deployment

_ALIASES: Final = {"pgvector": "vector"}


@contextmanager
def open_writer(
    deployment: Deployment, cluster: str
) -> Iterator[tuple[ControlClient, ClusterStatus, StatusReply]]:
    """Yield the client, the cluster's status and its writer, and turn the driver's errors into CommandFailed."""
    if deployment.control is None:
        use_password(deployment.data_dir)
    with deployment.connect() as client:
        try:
            yield client, *_status_and_writer(client, cluster)
        except psycopg.Error as error:
            raise CommandFailed(str(error)) from error


def _status_and_writer(client: ControlClient, cluster: str) -> tuple[ClusterStatus, StatusReply]:
    status = client.status(cluster)
    if status.engine == EngineName.MYSQL:
        raise CommandFailed(
            "extensions apply only to PostgreSQL: load a plugin of MySQL with `--set plugin_load_add=FILE`"
        )
    if is_paused_or_resuming(status, with_readers=True):
        status = resume_and_wait(client, cluster, "`sixfold extensions`", with_readers=True)
    for each in status.instances:
        if each.report.role == "writer" and each.report.serves:
            return status, each.report
    raise CommandFailed(status.trouble or "no writer is accepting connections: see `sixfold status`")


def add_extensions(
    client: ControlClient,
    status: ClusterStatus,
    writer: StatusReply,
    names: Sequence[str],
    database: str,
    allows_older: bool,
) -> dict[str, object]:
    """Add the extensions, print what was done, and return it as the fields of --json."""
    names = [*dict.fromkeys(_ALIASES.get(name, name) for name in names)]
    installer = ExtensionInstaller(client, status, writer, database, names)
    installer.prepare(allows_older=allows_older)
    created = {} if writer.follows else installer.create()
    for name, version in created.items():
        console.out(f"The database {database} of {status.cluster} has {name} {version}.")
    if writer.follows:
        console.out(
            f"This region can load {', '.join(names)}. The same command in the primary region creates them."
        )
    elif installer.restarted and status.HasField("regions"):
        console.out("Run the same command in every other region.")
    return {
        "cluster": status.cluster,
        "database": database,
        "extensions": created,
        "restarted": installer.restarted,
    }
