"""The steps of a prepared clone and of a reset. A script runs in a staging clone (control_plane/state/clusters/clones.py)."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from google.protobuf.json_format import ParseDict

from cluster.engine import EngineName, parse_engine_name
from cluster.operations import OperationStep
from launcher.data_directory import DataDirectory
from operations.clusters.catch_up import catch_up
from operations.clusters.creation import make_cluster, wait_for_new_cluster
from operations.clusters.scripts import check_needs_no_client, run_as_sql
from operations.clusters.software import described
from operations.clusters.temporary_clone import temporary_clone
from operations.deployment.control_client import SLOW_S_MAX, ControlClient
from operations.deployment.engines import client_bindir, login_of, use_password
from operations.deployment.readiness import wait_for_writer
from operations.deployment.sql_target import connection_target
from operations.errors import CommandFailed
from operations.history.engine import Server
from operations.reporting import activity
from operations.stored.run import Run
from proto.clusters_pb2 import (
    GetPrepareScriptReply,
    GetPrepareScriptRequest,
    MakeClusterRequest,
    ResetClusterRequest,
)
from proto.control_pb2 import BacktrackReply
from proto.status_pb2 import ClusterStatus

_COMMIT: Final = {
    EngineName.POSTGRES: "\n;SET client_min_messages = error; COMMIT;\n",
    EngineName.MYSQL: "\n\\g\nCOMMIT \\g\n",
}
"""The end of every script. Otherwise a script that lacks its last COMMIT would succeed, and change nothing."""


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
            raise CommandFailed(
                "--prepare needs this release of Sixfold on every machine: upgrade them first"
            )
        run.advance(OperationStep.PREPARING)
        with activity("running the script"):
            _prepare(run, status, staging.name, script)
        run.advance(OperationStep.SWITCHING, time_us=staging.time_us)
        yield staging.name


def _prepare(run: Run, status: ClusterStatus, name: str, script: str) -> None:
    data_dir = DataDirectory(run.dir)
    if run.control is None:
        use_password(data_dir)
    engine, address, _ = connection_target(data_dir, run.control, name, None, reader=False)
    bindir = client_bindir(data_dir, status)
    server = Server(engine, address, login_of(status.instances), bindir)
    if not (run.run_script(name, script + _COMMIT[engine]) if run.run_script else run_as_sql(server, script)):
        raise CommandFailed("the script has failed, so nothing was changed")
    if engine is EngineName.MYSQL:
        from operations.mysql.statistics import renew_statistics
    else:
        from operations.postgres.statistics import renew_statistics
    renew_statistics(server)
