"""`sixfold rotate-ca` and `rotate-passwords`. The control plane performs a rotation; these commands start and watch it."""

import json
import time
from pathlib import Path
from typing import Annotated, Final

import typer

from launcher.data_directory import DataDirectory
from proto.machines_pb2 import RotateReply, RotateRequest
from proto.status_pb2 import RotationStatus
from runtime.aws_signature import KEY_FILE
from runtime.password_file import read_password
from runtime.tls.directory import AUTHORITY_FILE, ca_hash, cas_in
from sixfold.control_client import ControlClient
from sixfold.display.output import console
from sixfold.display.status_warnings import rotation_line
from sixfold.errors import CommandFailed
from sixfold.local.passwords import chosen_password, rotate_on_loopback
from sixfold.options import DEFAULT_DIR, Dir, connect
from volume.errors import VolumeError

_POLL_S: Final = 1.0
_STALLED_S: Final = 60.0

_AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def rotate_ca(
    prepare: Annotated[
        bool, typer.Option("--prepare", help="Only add the new CA, so that you can give it to clients first.")
    ] = False,
    as_json: _AsJson = False,
    dir: Dir = DEFAULT_DIR,
) -> None:
    """Replace the certificate authority (CA) and all certificates, without downtime.

    Run it on one of the deployment's machines. If a rotation is in progress, the command continues it.
    """
    is_prepared = _rotate(dir, RotateRequest(prepare=prepare))
    file = DataDirectory(dir).tls_dir / AUTHORITY_FILE
    new_hash = ca_hash(cas_in(file.read_text())[-1])
    if as_json:
        print(json.dumps({"complete": not is_prepared, "authority_file": str(file), "ca_hash": new_hash}))
    elif is_prepared:
        console.out(
            f"Added the new CA. Give clients {file}, which has both CAs, then run `sixfold rotate-ca`."
        )
    else:
        console.out(f"Replaced the CA and all certificates. Clients that verify servers need {file}.")
        console.out(
            f"In each access token, also in other regions, replace the part after the dot with {new_hash}"
        )


def rotate_passwords(
    password_file: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Set the password in this file instead of a random one, and keep the access key.",
        ),
    ] = None,
    as_json: _AsJson = False,
    dir: Dir = DEFAULT_DIR,
) -> None:
    """Replace the password of `sixfold`, the API's access key and MySQL's internal passwords on all machines.

    Run it on one of the deployment's machines. Open sessions continue, and new ones need the new password.
    """
    folder, chosen = DataDirectory(dir), chosen_password(password_file) if password_file else ""
    if folder.load().machine:
        _rotate(dir, RotateRequest(passwords=True, password=chosen))
        if chosen and read_password(folder.password_file) != chosen:
            raise CommandFailed(
                f"a rotation in progress, or an older release, has set another password, which is in {folder.password_file}:"
                " run the command again when all machines run this release"
            )
    else:
        rotate_on_loopback(folder, chosen)
    password, key = folder.password_file, folder.data_dir("api") / KEY_FILE
    if as_json:
        print(json.dumps({"password_file": str(password), "access_key_file": str(key)}))
    elif chosen:
        console.out("Set the password of `sixfold`.")
    else:
        console.out(
            f"Replaced the passwords. Give clients the password in {password}, and the access key in {key}."
        )


def _rotate(dir: Path, request: RotateRequest) -> bool:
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
                typer.echo(shown, err=True)
                deadline_s = time.monotonic() + _STALLED_S
    raise CommandFailed(
        f"the rotation is not complete, but continues by itself; `sixfold status` shows it. {shown}"
    )


def _rotation_status(client: ControlClient) -> RotationStatus | None:
    try:
        return client.status().rotation
    except VolumeError:
        return None  # the control planes restart during a rotation
