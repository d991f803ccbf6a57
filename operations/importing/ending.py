"""Ends an import without a cut-over: abandons it, or deletes its cluster."""

from contextlib import suppress

from clients.reporting import say
from cluster.errors import CommandFailed, Declined, Interrupted
from cluster.imports import Import
from cluster.operations import OperationStep
from operations.importing.cluster import (
    ImportingCluster,
    cluster_of,
    driver_errors,
    engine_import,
    source_session,
)
from operations.importing.cut_over import CutOver, job_of
from operations.stored.run import Run
from proto.control_pb2 import DeleteClusterRequest


def abandon(run: Run) -> None:
    """End the import without any check. If the cleanup at the source fails, it is left to the user."""
    cluster = cluster_of(run)
    if cluster.job or not run.has_begun:
        job, engine = job_of(cluster), engine_import(cluster.engine())
        statements = job.follows and engine.manual_cleanup(job)
        if statements and not (run.in_command or run.has_begun):
            with source_session(run, engine, job.source):
                pass  # if a worker cannot reach the source, the user's command may
        target = cluster.next_target() if run.has_begun else cluster.target()
        run.advance(OperationStep.RELEASING, **CutOver().as_json(()) | {"equal": False, "follows": False})
        with driver_errors(engine):
            engine.release_target(job, target)
        if statements:
            try:
                with source_session(run, engine, job.source) as importer:
                    cluster.lock(importer, job)
                    importer.release_source(job)
            except CommandFailed as error:
                say(f"The source was not cleaned up: {' '.join(str(error).split())}")
                say(f"It keeps its log until you run this there: {statements}")
        cluster.forget(engine.WHILE_FOLLOWING)
    cluster.wait_for_phase(None)


def delete(run: Run) -> None:
    """Delete a cluster that follows a source. Nothing changes if the source is unreachable."""
    number = next(
        (it.number for it in run.client.describe() if it.name == run.cluster and not it.deleting), 0
    )
    if not number or run.saved.setdefault("number", number) != number:  # another cluster has its name by now
        return
    cluster = cluster_of(run)
    if cluster.job:
        try:
            _release(run, cluster, cluster.job)
        except Interrupted:
            raise
        except CommandFailed as error:
            advice = f"To end the import without its source, run `{cluster.command('cut-over', '--abandon')}`"
            raise (Declined if isinstance(error, Declined) else CommandFailed)(
                f"{error}. {advice}"
            ) from error
    run.advance(OperationStep.FINISHING)
    cluster.forget({})
    run.client.change(DeleteClusterRequest(name=run.cluster))


def _release(run: Run, cluster: ImportingCluster, job: Import) -> None:
    engine = engine_import(cluster.engine())
    if not engine.manual_cleanup(job):
        return
    is_idle = run.client.status(cluster.name).idle
    if run.control and not (run.in_command or is_idle):
        raise Declined("the worker has no password for the cluster, whose instances still run")
    with source_session(run, engine, job.source) as importer:
        cluster.lock(importer, job)
        is_continued = run.has_begun
        run.advance(OperationStep.RELEASING)
        with suppress(CommandFailed, engine.ERRORS):  # the cluster may be stopped
            engine.release_target(job, cluster.next_target() if is_continued else cluster.target())
        importer.release_source(job)
