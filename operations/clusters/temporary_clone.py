"""A clone that is deleted when the command that needs it exits, however it exits.

It belongs to a stored operation of this process, which the control plane ends when the process is gone.
"""

import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from pathlib import Path
from typing import Final, NamedTuple

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import wait_until_ready
from cluster.operations import Kind, OperationState
from operations.clusters.creation import make_cluster
from operations.stored.claims import claim_new
from proto.clusters_pb2 import MakeClusterRequest
from proto.control_pb2 import DeleteClusterRequest, Moment
from proto.operations_pb2 import ReportOperationRequest
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from volume.errors import VolumeError

_RENEW_S: Final = 30.0

_SOURCE_LENGTH_MAX: Final = 16
"""How much of the source's name begins the clone's name, whose length is limited."""


class TemporaryClone(NamedTuple):
    """A clone whose writer may still be starting."""

    name: str
    instance: str
    time_us: int
    """The restore point."""

    def wait(self, client: ControlClient, dir: Path) -> ClusterStatus:
        """Return the clone's status once its writer serves."""
        with redirect_stdout(sys.stderr):
            return wait_until_ready(DataDirectory(dir), self.instance, client, self.name)


@contextmanager
def temporary_clone(
    client: ControlClient,
    source: str,
    time_us: int,
    *,
    is_staging: bool = False,
    keeps_wal: bool = False,
    log_end: int = 0,
) -> Iterator[TemporaryClone]:
    """Clone a cluster or a snapshot at a point in time (0: now), and delete the clone when the block exits."""
    name = f"{source[:_SOURCE_LENGTH_MAX]}-at-{secrets.token_hex(6)}"
    request = MakeClusterRequest(
        name=name,
        source=source,
        at=Moment(time_us=time_us),
        is_staging=is_staging,
        keeps_wal=keeps_wal,
        log_end=log_end,
    )
    with _owning(client, request):
        created = make_cluster(client, request, or_from_backup=is_staging)
        try:
            yield TemporaryClone(name, created.instance, created.landed.time_us)
        finally:
            with suppress(VolumeError):  # the control plane would do it too, but only after this command
                client.change(DeleteClusterRequest(name=name))


@contextmanager
def _owning(client: ControlClient, request: MakeClusterRequest) -> Iterator[None]:
    """Limit the life of the requested clone to the block."""
    claim = claim_new(client, Kind.TEMPORARY_CLONE, request.name)
    request.claim.CopyFrom(claim.message)
    try:
        with claim.renewed(every_s=_RENEW_S):
            yield
    finally:
        with suppress(VolumeError):  # deleting the clone has already ended the operation
            claim.report(ReportOperationRequest(state=OperationState.DONE), patience_s=0)
