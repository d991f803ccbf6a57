"""`sixfold backups verify`: reads a whole backup, and test-restores its latest state into a temporary
directory.
"""

import asyncio
import json
import shutil
import time
from collections.abc import Callable
from dataclasses import asdict
from typing import Final, NamedTuple

import typer

from backup.restore_plan import RestorePlan, plan_restore
from backup.store import BackupStore
from backup.verification import BackupVerifier, VerificationResult
from clients.deployment.access import connect
from clients.deployment.control_client import ControlClient
from clients.deployment.engines import bindir_of
from clients.deployment.readiness import status_with_retry
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.states import RestorePhase
from operations.text import counted
from operations.times import format_time_us
from proto.archive_pb2 import BackupStatus
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from runtime.encryption.master_key import KeySource
from runtime.loops import poll_until_blocking
from sixfold.display.output import console, size_text
from sixfold.engines import CLIENTS
from sixfold.local.master_key import use_master_key
from sixfold.temporary.folders import reserved_ports, temporary_folder
from volume.commit_stamps import wall_us
from volume.quorum import COPIES

_POLL_S: Final = 0.5
_STALL_TIMEOUT_S: Final = 180.0
_RELEASE_S: Final = 10.0


class RestoreTest(NamedTuple):
    """The options of the test restore. It uses the deployment's binaries unless the user has named others."""

    deployment: DataDirectory
    postgres: str | None
    mysql: str | None

    def bindir(self, engine: EngineName) -> str:
        named = self.mysql if engine is EngineName.MYSQL else self.postgres
        return bindir_of(self.deployment, engine) if named is None else named


def verify(
    store: BackupStore,
    reported: BackupStatus,
    key: KeySource | None,
    restore_test: RestoreTest | None,
    *,
    as_json: bool,
) -> None:
    """Raise CommandFailed if the backup is corrupt. With a `key`, the test restore is encrypted too.

    `reported` is the backup's progress according to its cluster, if the cluster was queried.
    """
    report: Callable[[str], None] = (lambda _: None) if as_json else console.out
    found = asyncio.run(_verify_objects(store))
    restore_plan = None if found.problems else asyncio.run(plan_restore(store, asyncio.run(store.index())))
    reported_us = round(1e6 * reported.last_commit_s)
    if (
        restore_plan is not None
        and restore_plan.mark.lsn < reported.lsn
        and wall_us(restore_plan.mark.time_us) < reported_us
    ):
        found.problems.append(
            f"the backup ends at {format_time_us(wall_us(restore_plan.mark.time_us))}, but the cluster has uploaded commits"
            f" up to {format_time_us(reported_us)}: the newest objects in log/ are missing"
        )
    kinds = f"{counted(found.bases, 'base backup')}, {counted(found.layers, 'layer')} and {counted(found.pieces, 'log chunk')}"
    report("\n".join([*found.problems, f"Verified {size_text(found.size_bytes)}: {kinds} are intact."]))
    restored_s = None
    if restore_plan is not None and restore_test is not None and not found.problems:
        time_us = _test_restore(store, key, restore_plan, restore_test.bindir(restore_plan.properties.engine))
        restored_s = time_us / 1e6
        report(f"A test restore to {format_time_us(time_us)} answered a query, and was removed.")
    if as_json:
        typer.echo(json.dumps({"url": store.url, **asdict(found), "restored_s": restored_s}))
    if found.problems:
        raise CommandFailed(
            f"the backup has {counted(len(found.problems), 'problem')}. Put these objects back, or start"
            " a new backup in an empty location"
        )


async def _verify_objects(store: BackupStore) -> VerificationResult:
    async def show_progress(_: int) -> None:
        spinner.update(f"{size_text(verifier.found.size_bytes)} read")

    verifier = BackupVerifier(store, show_progress)
    with console.status("reading") as spinner:
        return await verifier.run(await store.index())


def _test_restore(store: BackupStore, key: KeySource | None, restore_plan: RestorePlan, bindir: str) -> int:
    """Run the test restore, and return the time of the last restored commit.

    The engine does not serve unless it has replayed its whole log.
    """
    engine = restore_plan.properties.engine
    size_bytes = sum(each.size_bytes for group in restore_plan.base.layers for each in group)
    size_bytes += sum(each.size_bytes for each in restore_plan.chunks)
    others = _lock_holders(store)
    with reserved_ports() as port, temporary_folder() as commands, console.status("restoring"):
        if shutil.disk_usage(commands.folder).free < COPIES * size_bytes:
            raise CommandFailed(
                f"a test restore needs {size_text(COPIES * size_bytes)} in {commands.folder.parent}: set"
                " TMPDIR to a directory with more space, or add --no-restore"
            )
        if key is not None:
            use_master_key(DataDirectory(commands.folder), key)
        commands.run("restore", "--from", store.url, "--base-port", str(port), f"--{engine}={bindir}", "main")
        commands.run("sql", stdin=f"{CLIENTS[engine].CATALOG_QUERY};")
        with connect(commands.folder) as client:
            time_us = _wait_until_fetched(client).restore.time_us
        # A leftover retention lock would block pruning for a day.
        poll_until_blocking(lambda: _lock_holders(store) <= others, _POLL_S, _RELEASE_S)
        return time_us


def _lock_holders(store: BackupStore) -> set[str]:
    return {holder for holder, _ in asyncio.run(store.index()).locks}


def _wait_until_fetched(client: ControlClient) -> ClusterStatus:
    last, progress_s = None, time.monotonic()
    while (status := status_with_retry(client)).restore.state != RestorePhase.COMPLETE:
        if status.restore != last and not status.restore.problem:
            last, progress_s = status.restore, time.monotonic()
        if time.monotonic() - progress_s > _STALL_TIMEOUT_S:
            raise CommandFailed(
                f"the test restore is stalled: {status.restore.problem or 'no data is being fetched'}"
            )
        time.sleep(_POLL_S)
    return status
