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
import re
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from cluster.engine import EngineName
from cluster.engines.software import LAST_SOFTWARE, Software
from cluster.processes import DesiredState
from cluster.routing.ports import GROUP_PORTS
from runtime.deployment import ID_LENGTH
from runtime.encryption.cluster_key import CLUSTER_KEY_FILE, ENCRYPTED_VOLUMES
from runtime.encryption.encrypted_disk import is_encrypted_file
from runtime.encryption.master_key import ENCRYPTION_FILE
from runtime.files.directories import make_private
from runtime.network.addresses import address_at
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME, ZONE_NAMES
from volume.limits import TIER_DEFAULT
from volume.quorum import COPIES, COPY_CHOICES
from volume.typed_json import MALFORMED, typed

FORMAT: Final = 7
"""Format 6 has no `copies`.

Format 5 knows only loopback. Format 4 has no api process and no stopped clusters.

Format 3 also knows only PostgreSQL. Format 2 also has no locale, no size of the local cache, and no endpoints
of clones.
"""

ENGINE_VERSION: Final = "--engine-version"
"""The control plane's option with the version of a new `main`."""
AURORA_DEFAULTS: Final = "--aurora-defaults"
"""An option of the control plane: `main` is created with Aurora's defaults."""
AWAITS_RESTORE: Final = "--awaits-restore"
"""An option of the control plane: `main` is restored from a backup."""

AGENT: Final = "machine"
"""The machine's agent: the process that runs all others."""

LOOPBACK_AGENT: Final = "control.supervisor"
"""The agent's name on loopback, where an instance may be named `machine`."""

MODULES: Final = {
    "control": "control_plane",
    "etcd": "launcher.etcd",
    "storage": "storage_node",
    "endpoints": "endpoints",
    "api": "api",
    "instance": "db_instance",
}
"""The module of each role. A deployment's processes are listed in this order."""


class DataDirectoryError(Exception):
    """The data directory lacks what was asked for, or is corrupt. The message is meant for the user."""


@dataclass(frozen=True, slots=True)
class ProcessSpec:
    """The configuration and desired state of one process."""

    id: str
    role: str
    az: str
    address: str
    metrics: str
    sql: str = ""
    """Instances only: where clients reach this instance, whether it is the writer or a reader."""
    tier: int = TIER_DEFAULT
    """Instances only: the promotion tier. In a failover, the lowest tier is promoted first."""
    cluster: str = MAIN_VOLUME
    """Instances only: the cluster that this instance belongs to. All clusters share the other processes."""
    options: tuple[str, ...] = ()
    """Extra command-line arguments."""
    wanted: DesiredState = DesiredState.RUNNING
    endpoint: str = ""
    """Instances of clones only: the clone's cluster endpoint, if it is on this machine."""
    engine: EngineName = EngineName.POSTGRES
    """Instances only: the engine of the instance's cluster."""
    encrypted: bool = False
    """Instances only: the cluster is encrypted, although the deployment is not."""


class Stage(StrEnum):
    """A machine's stage of membership in its deployment."""

    FOUNDING = "founding"
    """The first machine before its first assignment.

    It still has loopback addresses, and only the control plane runs.
    """
    MEMBER = "member"
    LEFT = "left"


@dataclass(frozen=True, slots=True)
class MachineSpec:
    """This machine's identity, in a deployment that listens beyond loopback."""

    name: str
    az: str
    host: str
    """An IP address, or a fully qualified name."""
    stage: Stage = Stage.MEMBER
    is_first: bool = False
    has_new_settings: bool = False
    """`sixfold up` has changed settings, and the control plane does not know them yet."""

    def at(self, port: int) -> str:
        return address_at(self.host, port)


@dataclass(frozen=True, slots=True)
class DeploymentSpec:
    """The content of cluster.json: the deployment's settings, and its processes on this machine."""

    name: str
    segment_size: int
    base_port: int
    endpoint: str
    """The cluster endpoint: the writer also listens here."""
    processes: tuple[ProcessSpec, ...]
    postgres: str = ""
    """The directory of PostgreSQL's binaries; empty for those that come with Sixfold."""
    settings: tuple[str, ...] = ()
    """The settings for every instance of `engine`. Each is NAME=VALUE."""
    locale: str = ""
    """The value of `up --locale` when the deployment was created."""
    local_cache_mib: int | None = None
    """The value of `up --local-cache`, for every instance; None for the default."""
    engine: EngineName = EngineName.POSTGRES
    """The engine of `main`. `settings` and `locale` apply only to instances of this engine."""
    mysql: str = ""
    """The directory of MySQL's binaries; empty for those that Sixfold downloads."""
    is_group: bool = False
    """Whether `main` is a multi-writer cluster."""
    machine: MachineSpec | None = None
    """None on loopback. Otherwise `processes` are only those of this machine, perhaps without a control plane."""
    first_writers: int = 1
    """On the first of several machines: the number of writers that `main` had at the first `up --listen`."""
    read_zones: str = ""
    """The value of `up --read-zones`, for every instance; empty for auto."""
    cache_dir: str = ""
    """The value of `up --cache-dir` on this machine; empty if the caches are in the data directory."""
    copies: int = COPIES
    """The number of copies of a new deployment. Afterwards, the metadata decides it."""
    unreported: tuple[str, ...] = ()
    """The processes that a command has added, killed, frozen or restarted while no control plane responded."""

    @property
    def shared_options(self) -> tuple[object, ...]:
        """What `sixfold up` on one machine changes for all."""
        return self.settings, self.local_cache_mib, self.read_zones

    @property
    def agent(self) -> str:
        return AGENT if self.machine else LOOPBACK_AGENT

    @property
    def first_process(self) -> str:
        """The process that `sixfold up` starts first. The deployment runs on this machine if it does."""
        return AGENT if self.machine else self.control.id

    @property
    def ids(self) -> list[str]:
        """The names of all processes. The first one runs the others."""
        return [self.agent, *(process.id for process in self.processes)]

    def process(self, id: str) -> ProcessSpec:
        return next(process for process in self.processes if process.id == id)

    @property
    def control(self) -> ProcessSpec:
        return next(process for process in self.processes if process.role == "control")

    @property
    def instances(self) -> tuple[ProcessSpec, ...]:
        return self.of_role("instance")

    def of_role(self, role: str) -> tuple[ProcessSpec, ...]:
        return tuple(process for process in self.processes if process.role == role)

    @property
    def zones(self) -> list[str]:
        """With one copy, instances may also run in the zones that have no storage node."""
        used = {process.az for process in self.processes if process.az}
        return sorted(used if self.copies == COPIES else used.union(ZONE_NAMES))

    @property
    def first_version(self) -> str:
        """The value of `up --engine-version` when the deployment was created. An upgrade does not change it."""
        options = (option for each in self.of_role("control") for option in each.options)
        return next((it.partition("=")[2] for it in options if it.startswith(f"{ENGINE_VERSION}=")), "")

    @property
    def awaits_restore(self) -> bool:
        return any(AWAITS_RESTORE in each.options for each in self.of_role("control"))

    @property
    def group_addresses(self) -> dict[str, str]:
        """By multi-writer member: the address at which the other engines reach it.

        MySQL accepts only 127.0.0.1. On several machines, only the metadata lists the members.
        """
        is_on_loopback = self.machine is None or self.machine.stage is Stage.FOUNDING
        members = self.instances_of(MAIN_VOLUME) if self.is_group and is_on_loopback else ()
        return {
            each.id: f"127.0.0.1:{self.base_port + GROUP_PORTS.start + at}" for at, each in enumerate(members)
        }

    def resolve_cluster(self, name: str) -> str:
        """Resolve a cluster's name. `main` is also known by the name that its restore gave it."""
        return MAIN_VOLUME if name == self.name and not self.instances_of(name) else name

    def instances_of(self, cluster: str) -> tuple[ProcessSpec, ...]:
        return tuple(process for process in self.instances if process.cluster == cluster)

    def engine_of(self, cluster: str) -> EngineName:
        return next((process.engine for process in self.instances_of(cluster)), self.engine)

    def bindir(self, engine: EngineName) -> str:
        return self.mysql if engine is EngineName.MYSQL else self.postgres

    def with_engine(self, engine: EngineName) -> "DeploymentSpec":
        """Set the engine of `main`, which must not have a volume yet."""
        first = self.instances_of(MAIN_VOLUME)
        changed = (replace(each, engine=engine) if each in first else each for each in self.processes)
        return replace(self, engine=engine, processes=tuple(changed))

    def endpoint_of(self, cluster: str) -> str:
        """Where the cluster's writer listens. Raises DataDirectoryError if there is no cluster of this name."""
        if cluster == MAIN_VOLUME:
            return self.endpoint
        for process in self.instances_of(cluster):
            return process.endpoint
        raise DataDirectoryError(no_such_cluster(cluster))

    def matching(self, target: str) -> tuple[ProcessSpec, ...]:
        """The process of this name, or all processes of this zone. Empty if there is neither."""
        return tuple(process for process in self.processes if target and target in (process.id, process.az))

    def with_machine(self, **changes: Any) -> "DeploymentSpec":
        assert self.machine is not None
        return replace(self, machine=replace(self.machine, **changes))

    def with_wanted(self, ids: set[str], wanted: DesiredState) -> "DeploymentSpec":
        changed = (replace(each, wanted=wanted) if each.id in ids else each for each in self.processes)
        return replace(self, processes=tuple(changed))

    def with_unreported(self, ids: Iterable[str]) -> "DeploymentSpec":
        return replace(self, unreported=tuple(sorted({*self.unreported, *ids})))

    def with_changed(self, changed: ProcessSpec) -> "DeploymentSpec":
        return replace(
            self, processes=tuple(changed if each.id == changed.id else each for each in self.processes)
        )

    def with_process(self, added: ProcessSpec) -> "DeploymentSpec":
        """Add a process after the others of its role."""
        roles = list(MODULES)
        processes = sorted((*self.processes, added), key=lambda each: roles.index(each.role))
        return replace(self, processes=tuple(processes))

    def without(self, id: str) -> "DeploymentSpec":
        return replace(self, processes=tuple(each for each in self.processes if each.id != id))

    def to_json(self) -> str:
        fields = {"format": FORMAT, **asdict(self)}
        for process in fields["processes"]:
            if not process["encrypted"]:  # the previous release rejects the field
                del process["encrypted"]
        return json.dumps(fields, indent=2) + "\n"

    @classmethod
    def from_json(cls, text: str) -> "DeploymentSpec":
        """Raises DataDirectoryError unless the text is what `to_json` writes."""
        try:
            found = json.loads(text)
            if found["format"] not in (2, 3, 4, 5, 6, FORMAT):
                raise DataDirectoryError(
                    f"this deployment was created by another release (format {found['format']}; this"
                    f" release supports {FORMAT}): choose another data directory with --dir"
                )
            for each in found["processes"]:
                if "endpoint" not in each and each.get("cluster", MAIN_VOLUME) != MAIN_VOLUME:  # format 2
                    each["endpoint"] = re.sub(r"\d+:", "1:", each["sql"])
            spec: DeploymentSpec = typed(
                cls, {key: found[key] for key in cls.__dataclass_fields__ if key in found}
            )
            roles = [each.role for each in spec.processes]
            if not MODULES.keys() >= set(roles) or spec.copies not in COPY_CHOICES:
                raise ValueError("it has an unknown role or number of copies")
            if not spec.machine and roles.count("control") != 1:
                raise ValueError("it names no control plane, or several")
            return spec
        except MALFORMED as error:
            raise DataDirectoryError(f"cluster.json is corrupt: {type(error).__name__}: {error}") from error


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
