"""The folder of a cluster on one machine: which processes should run, and where their files are.

    cluster.json      the processes: names, zones, addresses, and what each of them should be doing
    run/ID.pid        the process that was last started under that name
    ID/               its data
    ID/log/           its events in ID.log, and everything else that it has printed in ID.stderr

cluster.json alone says what is wanted. The command line and the control plane both change it: they replace the whole file
while they hold a lock.
"""

import fcntl
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final

from launcher.plan import Wanted
from runtime.aws_signature import KEY_FILE
from runtime.installation import module_name
from runtime.master_key import ENCRYPTION_FILE
from volume.database import EngineName
from volume.ids import MAIN_VOLUME
from volume.limits import TIER_USUAL

FORMAT: Final = 5
"""Format 4 has no api process and no stopped clusters. Format 3 also knows only PostgreSQL. Format 2 also has no locale, no size of the local cache, and no endpoints of clones."""

AWAITS_RESTORE: Final = "--awaits-restore"
"""An option of the control plane: the first cluster comes from a backup."""

MODULES: Final = {
    "control": "control_plane",
    "etcd": "launcher.etcd",
    "storage": "storage_node",
    "endpoints": "endpoints",
    "api": "api",
    "instance": "db_instance",
}
"""The module of each role. A cluster's processes are listed in this order."""


class LocalClusterError(Exception):
    """The folder does not contain what was asked for, or is damaged. The message is meant for a human."""


@dataclass(frozen=True, slots=True)
class ProcessSpec:
    id: str
    role: str
    az: str
    address: str
    metrics: str
    sql: str = ""
    """Instances only: where clients reach this instance, whether it is the writer or a reader."""
    tier: int = TIER_USUAL
    """Instances only: when the writer is lost, the lowest tier takes over."""
    cluster: str = MAIN_VOLUME
    """Instances only: the cluster that this instance belongs to. All clusters share the other processes."""
    options: tuple[str, ...] = ()
    """More words for the command line."""
    wanted: Wanted = Wanted.RUNNING
    endpoint: str = ""
    """Instances of clones only: the clone's cluster endpoint, if it is on this machine."""
    engine: EngineName = EngineName.POSTGRES
    """Instances only: that of the instance's cluster."""


@dataclass(frozen=True, slots=True)
class ClusterSpec:
    name: str
    segment_size: int
    base_port: int
    endpoint: str
    """The cluster endpoint: the writer also listens here."""
    processes: tuple[ProcessSpec, ...]
    postgres: str = ""
    """The folder of PostgreSQL's binaries; empty: those that come with Sixfold."""
    settings: tuple[str, ...] = ()
    """The settings for every instance of `engine`. Each is NAME=VALUE."""
    locale: str = ""
    """What `up --locale` has chosen when the cluster was made."""
    local_cache_mib: int | None = None
    """What `up --local-cache` has chosen for every instance; None: the default."""
    engine: EngineName = EngineName.POSTGRES
    """Of the first cluster. `settings` and `locale` are only for instances of this engine."""
    mysql: str = ""
    """The folder of MySQL's binaries; empty: those that Sixfold fetches."""
    is_group: bool = False
    """All instances of the first cluster write."""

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
        return sorted({process.az for process in self.processes if process.az})

    @property
    def awaits_restore(self) -> bool:
        return AWAITS_RESTORE in self.control.options

    @property
    def group_addresses(self) -> dict[str, str]:
        """By member of the writer group: where the other members' engines reach it. MySQL accepts only 127.0.0.1."""
        members = self.instances_of(MAIN_VOLUME) if self.is_group else ()
        return {each.id: f"127.0.0.1:{self.base_port + 21 + at}" for at, each in enumerate(members)}

    def cluster_called(self, name: str) -> str:
        """The first cluster is `main`, and also has the name that its restore gave it."""
        return MAIN_VOLUME if name == self.name and not self.instances_of(name) else name

    def instances_of(self, cluster: str) -> tuple[ProcessSpec, ...]:
        return tuple(process for process in self.instances if process.cluster == cluster)

    def engine_of(self, cluster: str) -> EngineName:
        return next((process.engine for process in self.instances_of(cluster)), self.engine)

    def with_engine(self, engine: EngineName) -> "ClusterSpec":
        """The first cluster gets this engine. It must not have a volume yet."""
        first = self.instances_of(MAIN_VOLUME)
        changed = (replace(each, engine=engine) if each in first else each for each in self.processes)
        return replace(self, engine=engine, processes=tuple(changed))

    def endpoint_of(self, cluster: str) -> str:
        """Where the cluster's writer listens. Raises LocalClusterError if there is no cluster of this name."""
        if cluster == MAIN_VOLUME:
            return self.endpoint
        for process in self.instances_of(cluster):
            return process.endpoint
        raise LocalClusterError(f"no cluster is called {cluster!r}; `sixfold clusters` lists them")

    def matching(self, target: str) -> tuple[ProcessSpec, ...]:
        """The process of this name, or all processes of this zone. Empty if there is neither."""
        return tuple(process for process in self.processes if target and target in (process.id, process.az))

    def with_wanted(self, ids: set[str], wanted: Wanted) -> "ClusterSpec":
        changed = (replace(each, wanted=wanted) if each.id in ids else each for each in self.processes)
        return replace(self, processes=tuple(changed))

    def with_changed(self, changed: ProcessSpec) -> "ClusterSpec":
        return replace(
            self, processes=tuple(changed if each.id == changed.id else each for each in self.processes)
        )

    def for_faults(self, target: str) -> tuple[ProcessSpec, ...]:
        """As `matching`, without the instances of stopped clusters. Raises LocalClusterError if the target is one."""
        for each in self.instances:
            if each.id == target and each.wanted is Wanted.STOPPED:
                raise LocalClusterError(
                    f"{target} belongs to {each.cluster}, which is stopped; `sixfold start-cluster {each.cluster}` starts it"
                )
        return tuple(each for each in self.matching(target) if each.wanted is not Wanted.STOPPED)

    def with_process(self, added: ProcessSpec) -> "ClusterSpec":
        """The new process stands behind the others of its role."""
        roles = list(MODULES)
        processes = sorted((*self.processes, added), key=lambda each: roles.index(each.role))
        return replace(self, processes=tuple(processes))

    def without(self, id: str) -> "ClusterSpec":
        return replace(self, processes=tuple(each for each in self.processes if each.id != id))

    def to_json(self) -> str:
        return json.dumps({"format": FORMAT, **asdict(self)}, indent=2) + "\n"

    @classmethod
    def from_json(cls, text: str) -> "ClusterSpec":
        """Raises LocalClusterError unless the text is what `to_json` writes."""
        try:
            found = json.loads(text)
            if found["format"] not in (2, 3, 4, FORMAT):
                raise LocalClusterError(
                    f"this cluster was made by another release (format {found['format']}, known is {FORMAT}):"
                    " choose another folder with --dir"
                )
            processes = tuple(_process_from(each) for each in found["processes"])
            if [each.role for each in processes].count("control") != 1:
                raise ValueError("it names no control plane, or several")
            return cls(
                str(found["name"]),
                int(found["segment_size"]),
                int(found["base_port"]),
                str(found["endpoint"]),
                processes,
                str(found["postgres"]),
                tuple(str(setting) for setting in found["settings"]),
                str(found.get("locale", "")),
                None if (mib := found.get("local_cache_mib")) is None else int(mib),
                EngineName(found.get("engine", EngineName.POSTGRES)),
                str(found.get("mysql", "")),
                bool(found.get("is_group", False)),
            )
        except (KeyError, TypeError, ValueError) as error:
            raise LocalClusterError(f"cluster.json is damaged: {type(error).__name__}: {error}") from error


def _process_from(found: dict[str, Any]) -> ProcessSpec:
    if found["role"] not in MODULES:
        raise ValueError(f"{found['role']!r} is no role of a process")
    wanted, options = Wanted(found["wanted"]), tuple(str(option) for option in found["options"])
    if "endpoint" not in found and found.get("cluster", MAIN_VOLUME) != MAIN_VOLUME:  # format 2
        found["endpoint"] = re.sub(r"\d+:", "1:", found["sql"])
    engine = EngineName(found.get("engine", EngineName.POSTGRES))
    return ProcessSpec(**{**found, "wanted": wanted, "options": options, "engine": engine})


class ClusterFolder:
    def __init__(self, path: Path) -> None:
        # The command lines of our processes contain the folder's name, so it must always be the same.
        self.path = path.resolve()

    @property
    def spec_file(self) -> Path:
        return self.path / "cluster.json"

    def exists(self) -> bool:
        return self.spec_file.is_file()

    @property
    def encryption_file(self) -> Path:
        return self.path / ENCRYPTION_FILE

    @property
    def is_encrypted(self) -> bool:
        return os.path.lexists(self.encryption_file)

    def data_dir(self, id: str) -> Path:
        return self.path / id

    def log_file(self, id: str) -> Path:
        return self.data_dir(id) / "log" / f"{id}.log"

    def stderr_file(self, id: str) -> Path:
        return self.data_dir(id) / "log" / f"{id}.stderr"

    def pid_file(self, id: str) -> Path:
        return self.path / "run" / f"{id}.pid"

    def make(self) -> None:
        (self.path / "run").mkdir(parents=True, exist_ok=True)

    def load(self) -> ClusterSpec:
        try:
            text = self.spec_file.read_text(encoding="utf-8")
        except (FileNotFoundError, NotADirectoryError) as error:
            raise LocalClusterError(f"no cluster in {self.path} (start one with `sixfold up`)") from error
        except OSError as error:
            raise LocalClusterError(f"read {self.spec_file}: {error.strerror}") from error
        except UnicodeDecodeError as error:
            raise LocalClusterError(f"cluster.json is damaged: {error}") from error
        return ClusterSpec.from_json(text)

    def save(self, spec: ClusterSpec) -> None:
        temporary = self.spec_file.with_suffix(".new")
        with temporary.open("w") as file:
            file.write(spec.to_json())
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(self.spec_file)

    def change(self, edit: Callable[[ClusterSpec], ClusterSpec]) -> ClusterSpec:
        """Load, edit and save as one step, even if other processes do the same."""
        with self.lock("cluster.lock"):
            edited = edit(self.load())
            self.save(edited)
            return edited

    @contextmanager
    def lock(self, name: str, *, wait: bool = True) -> Iterator[None]:
        """Hold a lock file of this folder. Without `wait`, raises BlockingIOError if another process holds it."""
        self.make()
        with (self.path / "run" / name).open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield


def command_line(folder: ClusterFolder, spec: ClusterSpec, process: ProcessSpec) -> list[str]:
    """The command line that starts a process. It contains the process's name and folder, by which pids.py recognises it."""
    # -P: do not import from the current folder.
    words = [sys.executable, "-P", "-m", module_name(MODULES[process.role]), "--id", process.id]
    words += ["--dir", str(folder.data_dir(process.id))]
    if process.role == "endpoints":
        return [*words, "--control", spec.control.address, *process.options]
    if process.role == "api":
        return [*words, "--listen", process.address, "--control", spec.control.address, *process.options]
    words += ["--listen", process.address, "--metrics", process.metrics]
    words += ["--encryption", str(folder.encryption_file)] if folder.is_encrypted else []
    match process.role:
        case "storage":
            words += ["--az", process.az]
        case "instance":
            words += ["--az", process.az, "--control", spec.control.address]
            words += ["--key-file", str(folder.data_dir("api") / KEY_FILE)]
            words += ["--sql", process.sql]
            words += ["--endpoint", endpoint] if (endpoint := spec.endpoint_of(process.cluster)) else []
            words += ["--volume", process.cluster]
            if spec.local_cache_mib is not None:
                words += ["--local-cache-mib", str(spec.local_cache_mib)]
            words += _engine_words(spec, process.engine)
        case "control":
            words += ["--local-cluster", str(folder.path)]
    return [*words, *process.options]


def _engine_words(spec: ClusterSpec, engine: EngineName) -> list[str]:
    if engine is EngineName.MYSQL:
        words = ["--engine", str(engine), *(["--mysql", spec.mysql] if spec.mysql else [])]
    else:
        words = ["--postgres", spec.postgres] if spec.postgres else []
    if engine is spec.engine:
        words += ["--locale", spec.locale] if spec.locale else []
        words += [word for setting in spec.settings for word in ("--set", setting)]
    return words
