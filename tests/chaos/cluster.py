"""The cluster that is tormented: seven storage nodes in three zones, a control plane, and three db instances.

The control plane decides which instance writes. Clients find it by asking one instance after the other.
"""

import secrets
import shutil
import signal
import socket
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from clients.as_json import json_object
from control_plane.decisions.model import Instance
from sixfold.control_client import ControlClient
from tests.chaos.machine import Exit, Machine
from tests.chaos.network import Network, command, undo_later
from tests.cluster.dialects import DIALECTS, ERRORS, Connection, NoSuchServer
from volume.database import EngineName
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

ZONES: Final = {"s1": "az1", "s2": "az1", "s3": "az2", "s4": "az2", "s5": "az3", "s6": "az3", "s7": "az3"}
INSTANCES: Final = {"db1": "az1", "db2": "az2", "db3": "az3"}
CONTROL: Final = "control"
COPY: Final = "copy"
"""A cluster that begins as the first one was, and its instance. There is one now and then."""
REPLACE_AFTER_S: Final = 5
_SEGMENT_BYTES: Final = 32 << 20
"""The database has several groups."""
_DISK: Final = "3g"
"""With less than 1 GiB free a storage node says that it lacks room."""
_CONTROL_PORT, _NODE_PORT, _INSTANCE_PORT, _SQL_PORT, _METRICS_PORT = 5450, 5451, 5460, 5440, 5470
_PASSWORD: Final = "password"
_LOOK_S: Final = 0.1
_ASK_S: Final = 0.3
_COPIES: Final = 6
_CONNECT_S: Final = 3
_SILENCE_S: Final = 10
"""A machine that is cut off for so long is not waited for."""
STATEMENT_S_MAX: Final = 12.0


class Cluster:
    """Everything of it is undone by the `undoing` stack: it may break off anywhere."""

    def __init__(self, prefix: str, undoing: ExitStack, replace_after_s: float, engine: EngineName) -> None:
        """`replace_after_s`: a storage node that is silent for so long is taken to be gone."""
        self.engine = engine
        self.dialect = DIALECTS[engine]
        self._replace_after_s = replace_after_s
        self.path = Path(tempfile.mkdtemp(prefix=f"{prefix}-"))
        undoing.callback(shutil.rmtree, self.path, ignore_errors=True)
        self._password = secrets.token_hex(16)
        (self.path / _PASSWORD).write_text(self._password)
        names = [*ZONES, CONTROL, *INSTANCES, COPY]
        self.network = Network(prefix, names, undoing)
        self.machines = {name: self._machine(name) for name in names}
        for name in ZONES:
            _mount_disk(self.machines[name].folder, f"{prefix}-{name}", undoing)
        self.machines[COPY].keep_down()
        for name in INSTANCES:
            # A paused instance is killed when its lease ends.
            self.machines[name].expected_exits = (-signal.SIGKILL,)
        self._writer = "db1"
        self._stopping = threading.Event()
        self._nurse = threading.Thread(target=self._look_after_all, daemon=True)
        undoing.callback(self._stop)

    def start(self) -> None:
        self._nurse.start()

    def _look_after_all(self) -> None:
        while not self._stopping.wait(_LOOK_S):
            for machine in self.machines.values():
                machine.look_after()

    def _stop(self) -> None:
        self._stopping.set()
        if self._nurse.ident is not None:
            self._nurse.join()
        for machine in self.machines.values():
            machine.stop()

    def _machine(self, name: str) -> Machine:
        folder = self.path / name
        folder.mkdir()
        zone = {**ZONES, **INSTANCES, COPY: "az1"}.get(name, "")
        words = ["--id", name, "--dir", str(folder), "--metrics", self._at(name, _METRICS_PORT)]
        if name in ZONES:
            words = ["storage_node", *words, "--az", zone, "--listen", self._at(name, _NODE_PORT)]
        elif name in (*INSTANCES, COPY):
            words = ["db_instance", *words, "--az", zone, "--listen", self._at(name, _INSTANCE_PORT)]
            words += ["--volume", COPY if name == COPY else MAIN_VOLUME]
            words += ["--control", self._at(CONTROL, _CONTROL_PORT), "--sql", self._at(name, _SQL_PORT)]
            words += ["--password-file", str(self.path / _PASSWORD), "--engine", self.engine]
        else:
            words = ["control_plane", *words, "--listen", self._at(name, _CONTROL_PORT)]
            words += ["--segment-size", str(_SEGMENT_BYTES), "--replace-after", str(self._replace_after_s)]
            for node, az in ZONES.items():
                words += ["--node", f"{node},{az},{self._at(node, _NODE_PORT)}"]
            for instance, az in INSTANCES.items():
                addresses = f"{self._at(instance, _INSTANCE_PORT)},{self._at(instance, _SQL_PORT)}"
                words += ["--instance", f"{instance},{az},{addresses}"]
        return Machine(name, zone, self.network.namespace(name), folder, words)

    def _at(self, name: str, port: int) -> str:
        return f"{self.network.address(name)}:{port}"

    # Clients

    def connect(self, name: str = "", *, reads: bool = False) -> Connection:
        """To whichever instance writes, or to the named one if it believes to. `reads`: it must be a reader instead."""
        reasons = []
        for each in [name] if name else INSTANCES:
            try:
                return self._connect(each, reads)
            except ERRORS as error:
                reasons.append(f"{each}: {error}")
        raise NoSuchServer("; ".join(reasons))

    def _connect(self, name: str, reads: bool) -> Connection:
        connection = self.dialect.connect(
            str(self.network.address(name)), _SQL_PORT, _CONNECT_S, self._password
        )
        with ExitStack() as closing:
            closing.callback(connection.close)
            _end_after_silence(connection)
            self.dialect.limit_statements(connection, STATEMENT_S_MAX)
            if bool(connection.execute(self.dialect.IS_READER).fetchone()[0]) != reads:
                raise NoSuchServer("it has the other role")
            closing.pop_all()
        return connection

    # Looking

    def status(self) -> dict[str, Any] | None:
        """As the control plane has it; None if it does not answer."""
        found: dict[str, Any] | None = self._ask(lambda client: json_object(client.status()))
        return found

    def writer(self) -> str:
        """The instance that writes; the last one known if the control plane does not answer."""
        if (status := self.status()) is not None and status["writer"]:
            self._writer = status["writer"]
        return self._writer

    def epoch(self) -> int:
        """It grows with each instance that begins to write; 0 if the control plane does not answer."""
        status = self.status()
        return status["epoch"] or 0 if status is not None else 0

    def fail_over(self) -> str | None:
        """The new writer; None if the control plane does not answer or has no other instance."""
        told: tuple[str, int] | None = self._ask(lambda client: client.fail_over(""))
        return told[0] if told is not None else None

    def backtrack(self, time_us: int) -> bool:
        """Let the cluster go on as it was at that time. False: it does not."""
        before = self._pasts()
        self._order(lambda client: client.backtrack(MAIN_VOLUME, time_us))  # an answer may be lost
        return self._pasts() > before

    def _pasts(self) -> int:
        """How many volumes the cluster has left behind. Waits for the control plane."""
        while True:
            found = self._ask(lambda client: sum(each.past_of == MAIN_VOLUME for each in client.clusters()))
            if found is not None:
                return int(found)
            time.sleep(_LOOK_S)

    def clone(self) -> bool:
        """Let COPY begin as the cluster is now."""
        addresses = self._at(COPY, _INSTANCE_PORT), self._at(COPY, _SQL_PORT)
        instance = Instance(COPY, self.machines[COPY].zone, *addresses, cluster=COPY)
        return self._order(lambda client: client.fork(MAIN_VOLUME, COPY, 0)) and self._order(
            lambda client: client.add_instance(instance)
        )

    def delete_clone(self) -> bool:
        """Is it gone?"""
        found = self._ask(lambda client: [each.volume.name for each in client.clusters()])
        return found is not None and (
            COPY not in found or self._order(lambda client: client.delete_cluster(COPY))
        )

    def scrub(self, node: str, *, start: bool) -> dict[str, Any]:
        """How far it is; empty if nobody says."""
        told = self._ask(lambda client: client.scrub([node], start=start))
        found = told.get(node) if told is not None else None
        return {} if found is None or found.error else json_object(found.report)

    def drain(self, node: str, *, undo: bool = False) -> int | None:
        """How many segments are left there; None if the control plane does not answer."""
        left: int | None = self._ask(lambda client: client.drain(node, undo=undo))
        return left

    def _order(self, order: Callable[[ControlClient], object]) -> bool:
        """False: the control plane does not do it, or nobody says."""

        def give(client: ControlClient) -> bool:
            order(client)
            return True

        return self._ask(give) is not None

    def _ask(self, question: Callable[[ControlClient], Any]) -> Any:
        with ControlClient(self._at(CONTROL, _CONTROL_PORT)) as client:
            try:
                return question(client)
            except VolumeError:
                return None

    def is_well(self) -> bool:
        """All nodes are well, every group has six copies, and none is being replaced."""
        return (status := self.status()) is not None and not ailments(status)

    def is_whole(self) -> bool:
        """All copies of a group are alike besides."""
        return (status := self.status()) is not None and not ailments(status) and copies_are_alike(status)

    def until(self, condition: Callable[[], bool], seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > deadline:
                return False
            time.sleep(_ASK_S)
        return True

    def exits(self) -> list[Exit]:
        """Of processes that should not have ended."""
        machines = self.machines.values()
        return [each for m in machines for each in m.exits if each.status not in m.expected_exits]


def _end_after_silence(connection: Connection) -> None:
    with socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as line:
        line.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _SILENCE_S)
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000 * _SILENCE_S)


def ailments(status: dict[str, Any]) -> list[str]:
    """What keeps the cluster from being well, in words."""
    groups = Counter(each["group"] for each in status["segments"])
    return [
        *(
            f"{each['id']} is {each['health']} {each['why']}"
            for each in status["nodes"]
            if not _is_well(each)
        ),
        *(_tell(each) for each in status["segments"] if each["state"] != "ok"),
        *(f"pg{each['group']}: {each['from']} to {each['to']}" for each in status["changes"]),
        *(f"pg{group} has {count} copies" for group, count in groups.items() if count < _COPIES),
        *([] if groups else ["there is no group"]),
    ]


def copies_are_alike(status: dict[str, Any]) -> bool:
    scls: dict[int, set[int]] = {}
    for segment in status["segments"]:
        scls.setdefault(segment["group"], set()).add(segment["scl"])
    return all(len(each) == 1 for each in scls.values())


def _is_well(node: dict[str, Any]) -> bool:
    return node["health"] in ("ok", "slow")


def _tell(segment: dict[str, Any]) -> str:
    return f"pg{segment['group']} at {segment['node']} is {segment['state']}"


def _mount_disk(folder: Path, name: str, undoing: ExitStack) -> None:
    undo_later(undoing, "umount", "--lazy", str(folder))
    command("mount", "-t", "tmpfs", "-o", f"size={_DISK}", name, str(folder))
