"""The master key options, and their uses: encrypting a new data directory, and opening a backup."""

import asyncio
import os
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import typer

from backup.encryption import archive_key, stored_key
from cluster.errors import CommandFailed
from runtime.data_directory import DataDirectory
from runtime.encryption.ciphers import Key
from runtime.encryption.master_key import Encryption, KeySource, WrappedKey, create_master_key
from runtime.objects.access import ARCHIVE_KEY, ObjectStoreAccess, access_from_environment
from runtime.objects.opening import open_objects

MasterKeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="File with the master key of an encrypted deployment or backup. Enables encryption for a"
        " new deployment, and is created if missing.",
        rich_help_panel="Encryption",
    ),
]
MasterKeyCommand = Annotated[
    str | None,
    typer.Option(
        metavar="COMMAND",
        help="A shell command that prints the master key, instead of a file.",
        rich_help_panel="Encryption",
    ),
]


class KeyOptions(NamedTuple):
    """The two ways to name a master key."""

    master_key_file: MasterKeyFile = None
    master_key_command: MasterKeyCommand = None


NO_KEY: Final = KeyOptions()


def key_source(file: Path | None, command: str | None) -> KeySource | None:
    if file is not None and command is not None:
        raise typer.BadParameter("specify either a file or a command for the master key, not both")
    if command is not None and not command.strip():
        raise typer.BadParameter("the command for the master key is empty")
    if file is not None:
        return KeySource(file=os.path.abspath(file.expanduser()))
    return KeySource(command=command, runs_in=os.getcwd()) if command else None


def key_source_of(data_dir: DataDirectory) -> KeySource | None:
    """Return the source of the data directory's master key, or None if it has none."""
    return Encryption.load(file).source if (file := data_dir.key_file) else None


def use_master_key(
    data_dir: DataDirectory, source: KeySource | None, data_key: WrappedKey | None = None
) -> None:
    """Before a start, encrypt a new data directory or verify an encrypted one's key. The key's source is
    saved. A new data directory gets `data_key`, or a random one.
    """
    if source is None and not (data_dir.is_encrypted or data_dir.has_encrypted_clusters):
        return
    check_outside(data_dir, source)
    with data_dir.lock("encryption.lock"):
        if source is not None and not _has_data(data_dir):
            make_if_missing(source)
            data_key = data_key or WrappedKey.of(Key.random(), source.read())
            Encryption(source, data_key).save(data_dir.encryption_file)
            return
        if (file := data_dir.key_file) is None:
            raise not_encrypted(data_dir)
        found = Encryption.load(file)
        found.key.unwrap(source or found.source, f"the deployment in {data_dir.path}")
        if source not in (None, found.source):
            replace(found, source=source).save(file)


def store_data_key(data_dir: DataDirectory, source: KeySource | None, wrapped: bytes) -> None:
    """Store the data key on a joining machine. `wrapped` comes from the control plane, which has compared the
    master key IDs.
    """
    if source is None:
        data_dir.encryption_file.unlink(missing_ok=True)  # a failed start may have left it
        return
    key = WrappedKey.decode(wrapped, "the key that the control plane has sent")
    key.unwrap(source, "the deployment")
    Encryption(source, key).save(data_dir.encryption_file)


def _has_data(data_dir: DataDirectory) -> bool:
    return data_dir.exists() or any(
        any(data_dir.path.glob(pattern)) for pattern in ("*/metadata.db", "*/node", "*/segments")
    )


def not_encrypted(data_dir: DataDirectory) -> CommandFailed:
    return CommandFailed(
        f"{data_dir.path} is not encrypted, and cannot be encrypted in place. Create an encrypted copy"
        " with `sixfold backups enable URL --wait`, and then `sixfold restore --from URL --dir NEW"
        " --master-key-file FILE main`"
    )


def check_may_listen(data_dir: DataDirectory, listen: str | None) -> None:
    if listen and data_dir.has_encrypted_clusters:
        raise CommandFailed(
            "cannot listen beyond loopback: other machines could not read the key of the encrypted clusters."
            " Restore their backups into a deployment from `sixfold up --listen ADDRESS --master-key-file FILE`"
        )


def check_outside(data_dir: DataDirectory, source: KeySource | None) -> None:
    if source is not None and source.file and Path(source.file).resolve().is_relative_to(data_dir.path):
        raise CommandFailed(
            f"the master key must not be stored with the data: choose a file outside {data_dir.path}"
        )


def make_if_missing(source: KeySource) -> None:
    if source.file and create_master_key(Path(source.file)):
        typer.echo(
            f"Created a master key in {source.file}. Keep a copy in a safe place: without it, the"
            " deployment and its backups cannot be read.",
            err=True,
        )


def backup_access(url: str, source: KeySource | None) -> ObjectStoreAccess:
    """Return the access to a backup location, including the backup's data key if it is encrypted."""
    access = access_from_environment(url)
    if (wrapped := asyncio.run(stored_key(open_objects(access)))) is None:
        return access
    if source is None:
        raise CommandFailed(
            f"the backup at {access.url} is encrypted: specify its master key (id {wrapped.master_id})"
            " with --master-key-file or --master-key-command"
        )
    key = archive_key(wrapped.unwrap(source, f"the backup at {access.url}"))
    return ObjectStoreAccess(access.url, {**access.keys, ARCHIVE_KEY: key.secret.hex()})
