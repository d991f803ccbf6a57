"""Opens the backup that a command names: the one at a URL, or else the cluster's own."""

import asyncio
from typing import NamedTuple

from backup.encryption import stored_key
from backup.store import BackupStore
from cluster.errors import CommandFailed
from proto import archive_pb2 as pb
from runtime.encryption.master_key import KeySource
from runtime.objects.access import ARCHIVE_KEY, access_from_environment
from runtime.objects.opening import open_objects
from sixfold.local.master_key import backup_access, key_source_of
from sixfold.options import Deployment


class OpenBackup(NamedTuple):
    """A backup, its progress according to its cluster, and its master key if it is encrypted."""

    store: BackupStore
    reported: pb.BackupStatus
    key: KeySource | None


def open_backup(url: str | None, cluster: str, deployment: Deployment, key: KeySource | None) -> OpenBackup:
    key = key or key_source_of(deployment.data_dir)
    reported = _backup_of(cluster, deployment) if url is None else pb.BackupStatus(url=url)
    access = backup_access(reported.url, key)
    return OpenBackup(
        BackupStore(open_objects(access)), reported, key if ARCHIVE_KEY in access.keys else None
    )


def _backup_of(cluster: str, deployment: Deployment) -> pb.BackupStatus:
    with deployment.connect() as client:
        status = client.status(cluster)
    if not status.backup.url:
        raise CommandFailed(f"{cluster} has no backup configured: specify the URL of a backup")
    if status.encrypted:
        check_encrypted(status.backup.url)
    return status.backup


def check_encrypted(url: str) -> None:
    """Raise CommandFailed unless the backup has a key. A plaintext backup must not pass for an encrypted
    deployment's.
    """
    if asyncio.run(stored_key(open_objects(access_from_environment(url)))) is None:
        raise CommandFailed(
            f"the deployment is encrypted, but its backup at {url} has no key: the backup was damaged or replaced."
            " Put its object `key` back, or back up to an empty location"
        )
