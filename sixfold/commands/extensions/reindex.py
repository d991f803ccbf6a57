"""Rebuilds the indexes that were built with another collation version, or other case folding."""

import time

import psycopg
from psycopg import sql

from clients.deployment.engines import use_password
from clients.deployment.readiness import is_paused_or_resuming, resume_and_wait
from cluster.engine import EngineName, StaleIndex
from cluster.errors import CommandFailed
from cluster.instance_state import InstanceState, state_of
from operations.postgres.extensions import open_session
from sixfold.display.output import console
from sixfold.options import Deployment


def rebuild_stale_indexes(deployment: Deployment, cluster: str) -> list[StaleIndex]:
    """Rebuild the indexes, and return them. Raises CommandFailed if one of them fails."""
    with deployment.connect() as client:
        found = client.status(cluster)
        if is_paused_or_resuming(found) and found.engine != EngineName.MYSQL:
            found = resume_and_wait(client, cluster, "`sixfold extensions reindex`")
    if found.engine == EngineName.MYSQL:
        raise CommandFailed("reindex applies only to PostgreSQL: MySQL's collations never change")
    reports = [each.report for each in found.instances]
    writer = next(
        (each for each in reports if (each.role, state_of(each)) == ("writer", InstanceState.OK)), None
    )
    if writer is None:
        raise CommandFailed("no writer is accepting connections: see `sixfold status`")
    if deployment.control is None:
        use_password(deployment.data_dir)
    stale = [StaleIndex(each.database, each.schema, each.name) for each in writer.stale_indexes]
    failed = sum(not _rebuild(writer.sql_address, writer.login.user, index) for index in stale)
    if failed:
        raise CommandFailed(
            f"{failed} of {len(stale)} indexes could not be rebuilt: fix the cause, then try again"
        )
    return stale


def _rebuild(address: str, user: str, index: StaleIndex) -> bool:
    started_s, name = time.monotonic(), ".".join(index)
    try:
        with (
            console.status("rebuilding an index"),
            open_session(address, user, index.database) as session,
        ):
            session.execute(sql.SQL("REINDEX INDEX {}").format(sql.Identifier(index.schema, index.name)))
    except psycopg.Error as error:
        console.out(f"{name}: {' '.join(str(error).split())}")
        return False
    console.out(f"Rebuilt {name} in {time.monotonic() - started_s:.1f} s.")
    return True
