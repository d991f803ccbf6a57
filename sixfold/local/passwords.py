"""Rotates the passwords of a deployment on loopback. On several machines, the control plane and the agents do that."""

import shutil
import time
from pathlib import Path
from typing import Final

from cluster.security.passwords import check_chosen
from launcher import pids
from launcher.data_directory import DataDirectory
from operations.deployment.access import connect
from operations.deployment.sql_target import is_taken
from operations.errors import CommandFailed
from runtime.aws.signature import KEY_FILE, new_access_key, write_access_key
from runtime.password_file import (
    new_password,
    new_replica_password,
    read_password,
    write_password,
    write_replica_password,
)
from runtime.tls.directory import CONFIRMATIONS, confirmation

_WAIT_S: Final = 60.0
_POLL_S: Final = 0.1


def chosen_password(file: Path) -> str:
    """Read the password of --password-file. Raises CommandFailed and InvalidRequest."""
    try:
        password = read_password(file)
    except OSError as error:
        raise CommandFailed(f"cannot read {file}: {error.strerror}") from None
    check_chosen(password)
    return password


def rotate_on_loopback(folder: DataDirectory, chosen: str) -> None:
    """Set this password, or else a random one and a new access key. Return when the running instances use it."""
    _check(folder)
    replica_password, confirmations = new_replica_password(), folder.path / CONFIRMATIONS
    with folder.lock("up.lock"):
        confirmations.mkdir(exist_ok=True, mode=0o700)
        try:
            write_password(folder.password_file, chosen or new_password())
            write_replica_password(folder.password_file, replica_password)  # last: instances watch this one
            old_api = None if chosen else _replace_access_key(folder)
            deadline_s = time.monotonic() + _WAIT_S
            while waiting := _unconfirmed(folder, replica_password, old_api):
                if time.monotonic() > deadline_s:
                    raise CommandFailed(
                        f"the new password is in {folder.password_file}, but is not in effect at"
                        f" {', '.join(waiting)} yet. It will be after a restart; `sixfold status` may show the reason"
                    )
                time.sleep(_POLL_S)
        finally:
            shutil.rmtree(confirmations, ignore_errors=True)


def _check(folder: DataDirectory) -> None:
    with connect(folder.path) as client:
        client.status()  # raises unless the deployment runs
        statuses = [client.status(name) for name in {each.cluster for each in folder.load().instances}]
    for status in statuses:
        if status.HasField("writer_group"):
            raise CommandFailed(
                "nothing was changed, because the members of a multi-writer cluster cannot change their passwords"
                " while they run: create an account with CREATE USER"
            )
        if len(status.regions.members) > 1:
            raise CommandFailed(
                "nothing was changed, because other regions log in with these passwords: docs/operate/rotation.md"
                " describes what you can change by hand"
            )


def _replace_access_key(folder: DataDirectory) -> int | None:
    """Return the ID of the API's process, if it ran. The control plane starts a new one, which reads the key."""
    write_access_key(folder.data_dir("api") / KEY_FILE, new_access_key())
    if alive := pids.search(folder, "api"):
        pids.terminate(alive)
    return alive.pid if alive else None


def _unconfirmed(folder: DataDirectory, replica_password: str, old_api: int | None) -> list[str]:
    spec = folder.load()
    running = (each.id for each in spec.instances if pids.find(folder, each.id))
    waiting = [id for id in running if not confirmation(folder.path, id, replica_password).exists()]
    if old_api and not (pids.has_exited(old_api) and is_taken(spec.process("api").address)):
        waiting.append("api")
    return waiting
