"""A deployment's data directory on one machine: which processes should run, and where their files are.

    cluster.json      the processes: names, zones, addresses and desired states
    deployment.id     random text from which the deployment ID is derived
    run/ID.pid        the process that was last started under that name
    ID/               its data
    ID/log/           its events in ID.log, and everything else that it has printed in ID.stderr

cluster.json has the options of `sixfold up`, and a copy of this machine's assignment. The command line and the agent
both change it, by replacing the whole file while they hold a lock.

A deployment of several machines has more files:

    control-planes    the addresses of the control planes
    password          the password of the engines' user `sixfold`
    replica-password  the password of MySQL's replicas; empty or missing before the first rotation
    tls/              the machine's key and certificate, and the CA's certificate
"""

import fcntl
import hashlib
import json
import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, cast

from cluster.deployment_spec import DataDirectoryError, DeploymentSpec
from cluster.engines.software import LAST_SOFTWARE, Software
from runtime.deployment import ID_LENGTH
from runtime.encryption.cluster_key import CLUSTER_KEY_FILE, ENCRYPTED_VOLUMES
from runtime.encryption.encrypted_disk import is_encrypted_file
from runtime.encryption.master_key import ENCRYPTION_FILE
from runtime.files.directories import make_private
from volume.typed_json import MALFORMED, typed


class DataDirectory:
    """The data directory of a deployment on this machine."""

    def __init__(self, path: Path) -> None:
        # The processes' command lines contain this path, so it must be canonical.
        self.path: Final = path.resolve()
        self.spec_file: Final = self.path / "cluster.json"
        self.id_file: Final = self.path / "deployment.id"
        self.encryption_file: Final = self.path / ENCRYPTION_FILE
        self.cluster_key_file: Final = self.path / CLUSTER_KEY_FILE
        self.tls_dir: Final = self.path / "tls"
        self.password_file: Final = self.path / "password"
        self.control_planes_file: Final = self.path / "control-planes"

    def exists(self) -> bool:
        return self.spec_file.is_file()

    def ensure_id(self) -> None:
        if not self.id_file.exists():
            _replace(self.id_file, f"{secrets.token_hex(16)}\n")

    def deployment_id(self) -> str:
        """The ID of the deployment on loopback.

        It includes the directory's inode: a copy of the directory is another deployment, and a renamed one is the same.
        """
        seed, stat = self.id_file.read_bytes() if self.id_file.exists() else b"", self.path.stat()
        return hashlib.sha256(b"%d %d %b" % (stat.st_dev, stat.st_ino, seed)).hexdigest()[:ID_LENGTH]

    @property
    def is_encrypted(self) -> bool:
        """True even if encryption.json is lost, so that no process starts to store unencrypted data."""
        return os.path.lexists(self.encryption_file) or any(map(is_encrypted_file, self.path.glob("*/node")))

    @property
    def has_encrypted_clusters(self) -> bool:
        """Whether some clusters are encrypted, although the deployment is not."""
        return any(self.path.glob(f"*/{ENCRYPTED_VOLUMES}/[0-9]*"))

    @property
    def key_file(self) -> Path | None:
        """The file with the data key: that of the deployment, or else that of its encrypted clusters."""
        if self.is_encrypted:
            return self.encryption_file
        has_key = os.path.lexists(self.cluster_key_file) or self.has_encrypted_clusters
        return self.cluster_key_file if has_key else None

    def control_address(self, spec: DeploymentSpec) -> str:
        """Where this machine's processes find the control plane: a file with addresses, or one address."""
        return str(self.control_planes_file) if spec.machine else spec.control.address

    def data_dir(self, id: str) -> Path:
        return self.path / id

    def cache_dir(self, spec: DeploymentSpec, id: str) -> Path | None:
        """An instance's directory below `up --cache-dir`, which several deployments may share."""
        deployment = hashlib.sha256(bytes(self.path)).hexdigest()[:8]
        return Path(spec.cache_dir, f"sixfold-{deployment}-{id}") if spec.cache_dir else None

    def log_file(self, id: str) -> Path:
        return self.data_dir(id) / "log" / f"{id}.log"

    def stderr_file(self, id: str) -> Path:
        return self.data_dir(id) / "log" / f"{id}.stderr"

    def pid_file(self, id: str) -> Path:
        return self.path / "run" / f"{id}.pid"

    def make(self) -> None:
        """Create the data directory, or close one of an earlier release to other users."""
        make_private(self.path)
        (self.path / "run").mkdir(exist_ok=True)

    def last_software(self, instance: str) -> Software | None:
        """Return the binaries with which an instance on this machine ran last; None if it has not recorded any."""
        try:
            return cast(
                Software, typed(Software, json.loads((self.data_dir(instance) / LAST_SOFTWARE).read_text()))
            )
        except (OSError, *MALFORMED):
            return None

    def load(self) -> DeploymentSpec:
        try:
            text = self.spec_file.read_text(encoding="utf-8")
        except (FileNotFoundError, NotADirectoryError) as error:
            raise DataDirectoryError(f"no deployment in {self.path} (start one with `sixfold up`)") from error
        except OSError as error:
            raise DataDirectoryError(f"cannot read {self.spec_file}: {error.strerror}") from error
        except UnicodeDecodeError as error:
            raise DataDirectoryError(f"cluster.json is corrupt: {error}") from error
        return DeploymentSpec.from_json(text)

    def save(self, spec: DeploymentSpec) -> None:
        _replace(self.spec_file, spec.to_json())

    def save_control_planes(self, addresses: Sequence[str]) -> None:
        file, text = self.control_planes_file, ",".join(addresses) + "\n"
        if addresses and not (file.exists() and file.read_text() == text):
            _replace(file, text)

    def change(self, edit: Callable[[DeploymentSpec], DeploymentSpec]) -> DeploymentSpec:
        """Load, edit and save as one step, even if other processes do the same."""
        with self.lock("cluster.lock"):
            edited = edit(self.load())
            self.save(edited)
            return edited

    @contextmanager
    def lock(self, name: str, *, wait: bool = True) -> Iterator[None]:
        """Hold a lock file of this directory.

        Without `wait`, raises BlockingIOError if another process holds it.
        """
        self.make()
        with (self.path / "run" / name).open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield


def _replace(path: Path, text: str) -> None:
    """Only the directory's owner may read the file, also if root has written it."""
    temporary = path.with_suffix(".new")
    with open(temporary, "w", opener=partial(os.open, mode=0o600)) as file:
        if os.geteuid() == 0:
            with suppress(PermissionError):  # a file server may squash root
                os.fchown(file.fileno(), path.parent.stat().st_uid, -1)
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
