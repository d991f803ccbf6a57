"""`sixfold reindex`: rebuilds the indexes that were built with another collation version, or other case folding."""

import time

from cluster.engine import EngineName, StaleIndex
from launcher.data_directory import DataDirectory
from runtime.addresses import host_and_port
from sixfold.display.output import console
from sixfold.engines import use_password
from sixfold.errors import CommandFailed
from sixfold.local.readiness import resume_and_wait
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from volume.ids import MAIN_VOLUME


def reindex(dir: Dir = DEFAULT_DIR, control: Control = None, cluster: Cluster = MAIN_VOLUME) -> None:
    """Rebuild the PostgreSQL indexes that `status` reports after a collation change.

    Statements on a table wait while one of its indexes is rebuilt.
    """
    with connect(dir, control) as client:
        found = client.status(cluster)
        if found.paused and found.engine != EngineName.MYSQL:
            found = resume_and_wait(client, cluster, "`sixfold reindex`")
    if found.engine == EngineName.MYSQL:
        raise CommandFailed("reindex applies only to PostgreSQL: MySQL's collations never change")
    reports = [each.report for each in found.instances]
    writer = next((each for each in reports if (each.role, each.state) == ("writer", "ok")), None)
    if writer is None:
        raise CommandFailed("no writer is accepting connections: see `sixfold status`")
    if control is None:
        use_password(DataDirectory(dir))
    stale = [StaleIndex(each.database, each.schema, each.name) for each in writer.stale_indexes]
    failed = sum(not _rebuild(writer.sql_address, writer.login.user, index) for index in stale)
    if failed:
        raise CommandFailed(
            f"{failed} of {len(stale)} indexes could not be rebuilt: fix the cause, then try again"
        )
    console.out("Queries use all indexes again." if stale else "No index needs to be rebuilt.")


def _rebuild(address: str, user: str, index: StaleIndex) -> bool:
    import psycopg  # slow to import, and `sixfold --help` does not need it
    from psycopg import sql

    (host, port), started_s, name = host_and_port(address), time.monotonic(), ".".join(index)
    options = "-c default_transaction_read_only=off -c statement_timeout=0"
    try:
        with (
            console.status("rebuilding an index"),
            psycopg.connect(
                host=host, port=port, user=user, dbname=index.database, options=options
            ) as session,
        ):
            session.execute(sql.SQL("REINDEX INDEX {}").format(sql.Identifier(index.schema, index.name)))
    except psycopg.Error as error:
        console.out(f"{name}: {' '.join(str(error).split())}")
        return False
    console.out(f"Rebuilt {name} in {time.monotonic() - started_s:.1f} s.")
    return True
