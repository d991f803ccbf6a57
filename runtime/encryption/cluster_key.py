"""The data key of the encrypted clusters of a deployment that is not encrypted as a whole.

It is created with the first such cluster, while the other processes run, so they load it on demand. Its file has the
format of encryption.json (master_key.py).
"""

import argparse
import os
from pathlib import Path
from typing import Final

from runtime.encryption.ciphers import Key
from runtime.encryption.master_key import (
    DataKey,
    Encryption,
    KeySource,
    WrappedKey,
    create_master_key,
    load_data_key,
)
from runtime.files.directories import sync_folder
from volume.errors import InvalidRequest, VolumeError

CLUSTER_KEY_FILE: Final = "cluster-encryption.json"
ENCRYPTED_VOLUMES: Final = "encrypted"
"""The directory in which a storage node has a file for each encrypted volume."""

ENCRYPT_ALL: Final = "use a deployment that is encrypted as a whole, from `sixfold up --master-key-file FILE`"


class ClusterKey:
    """The key in this file of the data directory. The file need not exist yet."""

    def __init__(self, file: Path) -> None:
        self.file: Final = file
        self._key: DataKey | None = None

    def exists(self) -> bool:
        return self._key is not None or os.path.lexists(self.file)

    def get(self) -> DataKey:
        """Raises InvalidRequest if the file or its master key is missing."""
        self._key = self._key or load_data_key(self.file)
        assert self._key is not None
        return self._key

    def ensure(self) -> None:
        """Create the key unless it exists, and verify that a restart can read it. Raises InvalidRequest."""
        if not self.exists():
            source = KeySource(file=str(self._default_master_file))
            try:
                self._create_master_key()
                Encryption(source, WrappedKey.of(Key.random(), source.read())).save(self.file)
            except OSError as error:
                raise _no_key(source.file, str(error.strerror)) from None
        self._key = load_data_key(self.file)

    def generated_master_file(self) -> str:
        """Return the file of the master key if Sixfold has chosen it, and the user has not named another one."""
        try:
            file = Encryption.load(self.file).source.file
        except VolumeError:
            return ""
        return file if file == str(self._default_master_file) else ""

    @property
    def _default_master_file(self) -> Path:
        return Path(f"{self.file.parent}-key", "master.key")

    def _create_master_key(self) -> None:
        """An existing key is kept, because the backups of an earlier deployment may need it."""
        file, data_dir = self._default_master_file, self.file.parent
        if data_dir.stat().st_dev != data_dir.parent.stat().st_dev:
            raise _no_key(
                file, "the data directory is a mount point, so a key beside it may not last as long"
            )
        file.parent.mkdir(mode=0o700, exist_ok=True)
        found = file.parent.lstat()
        if found.st_uid != os.geteuid() or found.st_mode & 0o022:
            raise _no_key(file, "other users can change that directory")
        sync_folder(data_dir.parent)
        (file.parent / ".gitignore").write_text("*\n")
        create_master_key(file)


def _no_key(file: Path | str, why: str) -> InvalidRequest:
    return InvalidRequest(f"cannot create a master key in {file}: {why}. Correct that, or {ENCRYPT_ALL}")


def add_cluster_key_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--cluster-key",
        type=lambda text: ClusterKey(Path(text)),
        metavar="FILE",
        help=f"the {CLUSTER_KEY_FILE} of a deployment that is not encrypted as a whole",
    )
