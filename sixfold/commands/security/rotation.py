"""Starts a rotation of the CA or the passwords, which the control plane performs, and watches it."""

import time
from pathlib import Path
from typing import Final

from clients.deployment.access import connect
from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from cluster.security.passwords import check_chosen
from proto.machines_pb2 import RotateReply, RotateRequest
from proto.status_pb2 import RotationStatus
from runtime.data_directory import DataDirectory
from runtime.password_file import read_password
from sixfold.display.output import print_progress
from sixfold.display.status_warnings import rotation_line
from volume.errors import VolumeError

_POLL_S: Final = 1.0
_STALLED_S: Final = 60.0


def replace_passwords(folder: DataDirectory, password_file: Path | None) -> None:
    """Rotate the passwords. `password_file` has the one that the user has chosen."""
    try:
        chosen = read_password(password_file) if password_file else ""
    except OSError as error:
        raise CommandFailed(f"cannot read {password_file}: {error.strerror}") from None
    if password_file:
        check_chosen(chosen)
    rotate(folder.path, RotateRequest(passwords=True, password=chosen))
    if chosen and read_password(folder.password_file) != chosen:
        raise CommandFailed(
            f"an earlier rotation has set another password, which is in {folder.password_file}:"
            " run the command again"
        )


def rotate(dir: Path, request: RotateRequest) -> bool:
    """Start a rotation, and wait while it makes progress. Returns True if it has stopped after `--prepare`."""
    with connect(dir) as client:
        client.ask(request, RotateReply)
        shown, deadline_s = "", time.monotonic() + _STALLED_S
        while time.monotonic() < deadline_s:
            time.sleep(_POLL_S)
            if (found := _rotation_status(client)) is None:
                continue
            if not found.step or found.prepared:
                return found.prepared
            if shown != (shown := rotation_line(found)):
                print_progress(shown)
                deadline_s = time.monotonic() + _STALLED_S
    raise CommandFailed(
        f"the rotation is not complete, but continues by itself; `sixfold status` shows it. {shown}"
    )


def _rotation_status(client: ControlClient) -> RotationStatus | None:
    try:
        return client.status().rotation
    except VolumeError:
        return None  # the control planes restart during a rotation
