"""The steps of a prepared clone and of a reset. A script runs in a staging clone (control_plane/state/clusters/clones.py)."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module

from google.protobuf.json_format import ParseDict

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from clients.deployment.engines import client_bindir, login_of, use_password
from clients.deployment.readiness import wait_for_writer
from clients.deployment.sql_target import connection_target
from clients.reporting import activity, notice, remark
from cluster.engine import EngineName, parse_engine_name
from cluster.errors import CommandFailed, Declined
from cluster.operations import UNCHANGED_DATABASES, OperationStep, unchanged_text
from operations.clusters.catch_up import catch_up
from operations.clusters.creation import make_cluster, wait_for_new_cluster
from operations.clusters.script_databases import replaces_database, split_database
from operations.clusters.scripts import check_needs_no_client, run_as_sql, with_commits
from operations.clusters.software import described
from operations.clusters.temporary_clone import temporary_clone
from operations.history.engine import Server
from operations.stored.run import Run
from proto.clusters_pb2 import (
    GetPrepareScriptReply,
    GetPrepareScriptRequest,
    MakeClusterRequest,
    ResetClusterRequest,
)
from proto.control_pb2 import BacktrackReply
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from runtime.installation import module_name


def stored_script(client: ControlClient, clone: str) -> str | None:
    """Return the script that the clone was prepared with last, if any."""
    reply = client.ask(GetPrepareScriptRequest(cluster=clone), GetPrepareScriptReply)
    return reply.script if reply.HasField("script") else None


def source_of(client: ControlClient, name: str, script: str | None = None) -> str:
    """Return the clone's source. Raises InvalidRequest if the clone cannot be reset with this script."""
    client.change(ResetClusterRequest(name=name, dry_run=True, prepare_script=script))
    return next((each.source for each in client.describe() if each.name == name), "")


def clone(run: Run) -> None:
    """Create a clone that starts with the result of a script, and stores the script for `reset`."""
    client, name = run.client, run.cluster
    if run.step is not OperationStep.STARTING:
        request = ParseDict(run.arguments["request"], MakeClusterRequest())
        if any(each.name == name for each in client.describe()):
            raise CommandFailed(f"cannot copy {request.source}: the name {name!r} is in use")
        with _staging_clone(run, request.source, request.at.time_us, request.prepare_script) as staging:
            request.name, request.source = name, staging
            request.ClearField("at")
            request.claim.CopyFrom(run.claim.message)
            make_cluster(client, request)
    for each in described(client, name).instance[:1]:
        wait_for_new_cluster(client, each.name, name, run.dir, run.control)


def reset(run: Run) -> None:
    """Replace a clone's data with the newest data of its source, after its script has run on that."""
    client, name, script = run.client, run.cluster, run.arguments["script"]
    if run.step is not OperationStep.STARTING:
        catch_up(client, source := source_of(client, name, script))
        request = ResetClusterRequest(name=name, prepare_script=script, claim=run.claim.message)
        if script is None:
            run.advance(OperationStep.SWITCHING)
            run.saved["time_us"] = client.ask(request, BacktrackReply, SLOW_S_MAX).landed.time_us
        else:
            with _staging_clone(run, source, 0, script) as request.staging:
                client.ask(request, BacktrackReply, SLOW_S_MAX)
    if not described(client, name).paused:
        wait_for_writer(client, client.writers(name)[0].term, name)


@contextmanager
def _staging_clone(run: Run, source: str, time_us: int, script: str) -> Iterator[str]:
    """Run the script in a new clone that admits only administrators, and delete that clone when the block exits.

    Each attempt has a clone of its own, so a script never runs twice on the same data.
    """
    if not run.run_script:
        check_needs_no_client(parse_engine_name(described(run.client, source).engine), script)
    run.advance(OperationStep.STAGING)
    with temporary_clone(run.client, source, time_us, is_staging=True) as staging:
        status = staging.wait(run.client, run.dir)
        if not all(each.report.is_staging for each in status.instances):
            raise CommandFailed(f"{staging.name} admits users before its script has run: try again")
        run.advance(OperationStep.PREPARING)
        with activity("running the script"):
            in_client = partial(run.run_script, staging.name) if run.run_script else None
            server = _server(run, status, staging.name)
            with _erasing_old_values(server, is_worker=not in_client):
                unchanged = prepare(server, script, in_client)
        if unchanged:
            change = "USE" if parse_engine_name(status.engine) is EngineName.MYSQL else r"\connect"
            remark(
                f"Warning: {unchanged_text(run.cluster, unchanged)}. To prepare a database, name it"
                f" with --database, or with {change} in the script."
            )
        run.advance(OperationStep.SWITCHING, time_us=staging.time_us, **{UNCHANGED_DATABASES: unchanged})
        yield staging.name


def _server(run: Run, status: ClusterStatus, name: str) -> Server:
    data_dir = DataDirectory(run.dir)
    if run.control is None:
        use_password(data_dir)
    engine, address, _ = connection_target(data_dir, run.control, name, None, reader=False)
    return Server(engine, address, login_of(status.instances), client_bindir(data_dir, status))


@contextmanager
def _erasing_old_values(server: Server, *, is_worker: bool) -> Iterator[None]:
    """Remove what the block has replaced from PostgreSQL's files. A copy of MySQL purges its own logs when it starts."""
    if server.engine is not EngineName.POSTGRES:
        yield
        return
    from operations.postgres import old_values, staging  # the driver is slow to import

    with _inspecting(staging.ERROR, is_worker=is_worker):
        before = old_values.changes(server)
    yield
    try:
        old_values.erase(server, before)
    except staging.ERROR as error:
        raise CommandFailed(
            f"cannot remove the old values after the script, so nothing was changed: {error}"
        ) from error


@contextmanager
def _inspecting(errors: type[Exception], *, is_worker: bool) -> Iterator[None]:
    """Report a failure before the script. The command may succeed where a worker cannot connect."""
    try:
        yield
    except errors as error:
        if is_worker:
            raise Declined(f"the worker cannot inspect the clone ({error})") from error
        raise CommandFailed(f"the script has failed to start, so nothing was changed: {error}") from error


def prepare(server: Server, script: str, in_client: Callable[[str], bool] | None = None) -> list[str]:
    """Run the script, and return the databases in which it has changed no table.

    The engine is asked for those, because a script's text does not show what its procedures and included files do.
    """
    staging = import_module(module_name(f"operations.{server.engine}.staging"))
    with _inspecting(staging.ERROR, is_worker=not in_client):
        if count := staging.roll_back_prepared(server):
            notice(
                f"the clone omits the source's prepared transactions ({count}), whose rows no script can see"
            )
        before = set(staging.fingerprints(server).values())
        database, text = split_database(server.engine, script)
        creates_it = database and (
            replaces_database(server.engine, text, database) or not staging.has_database(server, database)
        )
    script = text if creates_it else script  # it then begins in the default database
    if not (in_client(with_commits(server.engine, script)) if in_client else run_as_sql(server, script)):
        raise CommandFailed("the script has failed, so nothing was changed")
    try:
        if creates_it and not staging.has_database(server, database):
            raise CommandFailed(
                f"the database {database!r} does not exist after the script, so nothing was changed. Check --database"
            )
        after = staging.fingerprints(server)
        staging.renew_statistics(server)
    except staging.ERROR as error:
        raise CommandFailed(
            f"cannot renew the statistics after the script, so nothing was changed: {error}"
        ) from error
    return sorted(name for name, fingerprint in after.items() if fingerprint in before)
