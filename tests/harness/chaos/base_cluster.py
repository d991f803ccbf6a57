"""The interface that clients and checkers need of a cluster, however its processes run: connections and status."""

import socket
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from clients.as_json import json_object
from clients.deployment.control_client import ControlClient
from cluster.engine import EngineName
from proto.control_pb2 import ScrubReply, ScrubRequest, SetCopiesReply, SetCopiesRequest
from tests.harness.chaos.machine import Exit
from tests.harness.dialects import DIALECTS, ERRORS, Connection, NoSuchServer
from tests.harness.waiting import becomes_true
from volume.errors import VolumeError

_POLL_S: Final = 0.3
_COPIES: Final = 6
_CONNECT_S: Final = 3
_SILENCE_S: Final = 10
"""A client closes its connection to a machine that has been unreachable for this long."""
STATEMENT_S_MAX: Final = 12.0


class BaseCluster(ABC):
    """A cluster under a chaos test. Subclasses start its processes and supply their addresses."""

    SETTING: str
    """For the report: what the cluster consists of."""
    TARGET: str
    """For the report: the NAME for `make stress`."""
    SCRUB_S_MAX = 20.0
    CONVERGED_S_MAX = 60.0
    has_many_groups = False

    def __init__(self, engine: EngineName, password: str, nodes: list[str], instances: list[str]) -> None:
        self.engine = engine
        self.dialect = DIALECTS[engine]
        self.password = password
        self.nodes = nodes
        self.instances = instances
        self._writer = "db1"

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def sql_address(self, instance: str) -> tuple[str, int]: ...

    @abstractmethod
    def control(self) -> ControlClient: ...

    @abstractmethod
    def exits(self) -> list[Exit]:
        """The unexpected exits of processes."""

    @abstractmethod
    def keep_logs(self, logs: Path) -> None: ...

    def bugs(self) -> list[str]:
        """The entries in the processes' logs that must never appear."""
        return []

    # Clients

    def writer_candidates(self) -> list[str]:
        """The names that a client tries, one after the other."""
        return self.instances

    def connect(self, name: str = "", *, reads: bool = False) -> Connection:
        """Connect to the writer, or to the named instance if it acts as one. `reads`: it must be a reader instead."""
        reasons = []
        for each in [name] if name else self.writer_candidates():
            try:
                return self._connect(each, reads)
            except ERRORS as error:
                reasons.append(f"{each}: {error}")
        raise NoSuchServer("; ".join(reasons))

    def _connect(self, name: str, reads: bool) -> Connection:
        connection = self.dialect.connect(*self.sql_address(name), _CONNECT_S, self.password)
        with ExitStack() as closing:
            closing.callback(connection.close)
            _end_after_silence(connection)
            self.dialect.limit_statements(connection, STATEMENT_S_MAX)
            if bool(connection.execute(self.dialect.IS_READER).fetchone()[0]) != reads:
                raise NoSuchServer("it has the other role")
            closing.pop_all()
        return connection

    # Status

    def status(self) -> dict[str, Any] | None:
        """The control plane's status; None if it does not answer."""
        found: dict[str, Any] | None = self._ask(lambda client: json_object(client.status(brief=False)))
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

    def set_copies(self, copies: int) -> bool:
        """Start a change of the number of copies. False if the control plane does not answer."""
        return (
            self._ask(lambda client: client.ask(SetCopiesRequest(copies=copies), SetCopiesReply)) is not None
        )

    def scrub(self, node: str, *, start: bool) -> dict[str, Any]:
        """The progress of the node's scrub; empty if there is no answer."""
        told = self._ask(
            lambda client: client.ask(ScrubRequest(start=start, node=[node]), ScrubReply, 8.0).node
        )
        found = told.get(node) if told is not None else None
        return {} if found is None or found.error else json_object(found.report)

    def _ask(self, question: Callable[[ControlClient], Any]) -> Any:
        with self.control() as client:
            try:
                return question(client)
            except VolumeError:
                return None

    def is_healthy(self) -> bool:
        """All nodes are healthy, every group has all its segments, and none is being replaced."""
        return (status := self.status()) is not None and not health_problems(status)

    def is_converged(self) -> bool:
        """The cluster is healthy, and all segments of each group have the same SCL."""
        return (
            (status := self.status()) is not None and not health_problems(status) and copies_are_alike(status)
        )

    def until(self, condition: Callable[[], bool], seconds: float) -> bool:
        return becomes_true(condition, seconds, _POLL_S)


def _end_after_silence(connection: Connection) -> None:
    with socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as line:
        line.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _SILENCE_S)
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000 * _SILENCE_S)


def health_problems(status: dict[str, Any]) -> list[str]:
    """Describe why the cluster is not healthy."""
    groups, copies = Counter(each["group"] for each in status["segments"]), status.get("copies") or _COPIES
    return [
        *(
            f"{each['id']} is {each['health']} {each['why']}"
            for each in status["nodes"]
            if not _is_healthy(each)
        ),
        *(_describe(each) for each in status["segments"] if each["state"] != "ok"),
        *(f"pg{each['group']}: {each['from']} to {each['to']}" for each in status["changes"]),
        *(f"pg{group} has {count} copies" for group, count in groups.items() if count < copies),
        *(["the number of copies is changing"] if status.get("copies_changing") else []),
        *([] if groups else ["there is no group"]),
    ]


def copies_are_alike(status: dict[str, Any]) -> bool:
    scls: dict[int, set[int]] = {}
    for segment in status["segments"]:
        scls.setdefault(segment["group"], set()).add(segment["scl"])
    return all(len(each) == 1 for each in scls.values())


def _is_healthy(node: dict[str, Any]) -> bool:
    return node["health"] in ("ok", "slow")


def _describe(segment: dict[str, Any]) -> str:
    return f"pg{segment['group']} at {segment['node']} is {segment['state']}"
