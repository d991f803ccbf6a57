"""A scripted control plane, for commands that poll it."""

from collections.abc import Iterable
from types import TracebackType
from typing import Any, Self

from google.protobuf.message import Message

from clients.control import Routes
from cluster.routing.endpoint import Endpoint
from proto.control_pb2 import AddNodeReply, DrainReply, ScrubReply
from proto.status_pb2 import ClusterStatus
from volume.errors import VolumeError


class FakeControl:
    """A control client that returns its scripted responses in order, repeats the last one, and raises those
    that are errors.
    """

    def __init__(self, statuses: Iterable[Any] = (), scrubs: Iterable[Any] = ()) -> None:
        self.statuses = list(statuses)
        self.scrubs = list(scrubs)
        self.told: list[Message] = []
        self.cluster = ""
        """The cluster whose status was requested last."""
        self.known_endpoints: list[Endpoint] = []

    def __call__(self, address: str) -> Self:
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        pass

    def status(self, cluster: str = "main", *, brief: bool = True) -> Any:
        self.cluster = cluster
        return ClusterStatus(**_next(self.statuses))

    def wait_for_change(self) -> None:
        pass

    def endpoints(self) -> Routes:
        return Routes(1, self.known_endpoints, [])

    def ask(self, request: Message, reply: type[Message], timeout_s: float = 0.0) -> Any:
        self.told.append(request)
        if reply is AddNodeReply:
            return AddNodeReply(node="s7", az="az2", address="host:7")
        if reply is ScrubReply:
            return ScrubReply(node=_next(self.scrubs))
        return DrainReply(segments=1) if reply is DrainReply else reply()

    def change(self, request: Message) -> None:
        self.told.append(request)


def _next(script: list[Any]) -> Any:
    answer = script.pop(0) if len(script) > 1 else script[0]
    if isinstance(answer, VolumeError):
        raise answer
    return answer
