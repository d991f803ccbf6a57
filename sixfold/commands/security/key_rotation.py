"""Rewraps the data key with a new master key. No data is rewritten, and nothing restarts.

The data directory and each backup change atomically. After an interruption, each opens with either the old or
the new key, and rerunning the command finishes the rotation.
"""

import time
from pathlib import Path
from typing import Final

import typer

from backup.encryption import store_key, stored_key
from clients.deployment.access import connect
from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from runtime.data_directory import DataDirectory
from runtime.encryption.master_key import Encryption, KeySource
from runtime.objects.access import access_from_environment
from runtime.objects.opening import open_objects
from sixfold.display.output import console
from sixfold.local.master_key import check_outside, make_if_missing, not_encrypted
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

_BACKUPS_S: Final = 15.0
_POLL_S: Final = 0.25


def rotate_deployment_key(data_dir: DataDirectory, old: KeySource | None, new: KeySource) -> str:
    if (file := data_dir.key_file) is None:
        data_dir.load()  # raises if there is no deployment
        raise not_encrypted(data_dir)
    check_outside(data_dir, new)
    with data_dir.lock("encryption.lock"):
        found, what = Encryption.load(file), f"the deployment in {data_dir.path}"
        if new.file and not Path(new.file).exists():
            found.key.unwrap(old or found.source, what)  # so that a rejected change creates no file
            make_if_missing(new)
        key = found.key.rewrapped(old or found.source, new, what)
        Encryption(new, key).save(file)
    return key.master_id


async def rotate_backup_key(url: str, old: KeySource | None, new: KeySource) -> str:
    if old is None:
        raise typer.BadParameter("specify the backup's current key with --old-key-file or --old-key-command")
    objects = open_objects(access_from_environment(url))
    if (found := await stored_key(objects)) is None:
        raise CommandFailed(f"there is no encrypted backup at {objects.url}")
    make_if_missing(new)
    key = found.rewrapped(old, new, f"the backup at {objects.url}")
    await store_key(objects, key)
    console.out(f"Changed the master key of the backup at {objects.url} to {key.master_id}.")
    return key.master_id


def report_backup_keys(dir: Path, master_id: str) -> None:
    """Wait for the leading control plane to rotate the active backups, and report which key each needs."""
    deadline_s = time.monotonic() + _BACKUPS_S
    try:
        with connect(dir) as client:
            leader_has_it = client.status().master_key in ("", master_id)  # `main` may be unencrypted
            while (backups := _backup_keys(client)) and leader_has_it and time.monotonic() < deadline_s:
                if set(backups.values()) == {master_id}:
                    break
                time.sleep(_POLL_S)
    except VolumeError:
        console.out("The deployment is not responding. Its backups need the old key until it runs again.")
        return
    for url, id in backups.items():
        old_key = "the OLD key for now; `sixfold backups` shows when that has changed"
        console.out(f"The backup at {url} needs {'the new key' if id == master_id else old_key}.")
    console.out(
        "Keep the old key for other machines, stopped backups and copies of the data directory that"
        " still use it."
    )


def _backup_keys(client: ControlClient) -> dict[str, str]:
    """Return the ID of each backup's master key, by URL."""
    names = {MAIN_VOLUME, *(each.volume.name for each in client.clusters() if each.is_cluster)}
    found = (client.status(name).backup for name in sorted(names))
    return {each.url: each.master_key for each in found if each.url}
