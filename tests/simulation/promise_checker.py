"""Checks that a storage node keeps the promises that it has sent for a whole volume. It sees only the node's replies."""

from clients.storage import STORAGE
from proto import storage_pb2 as pb
from runtime.rpc.transport import Handlers
from storage_node.node import StorageNode

_PROMISE_ALL = STORAGE.method(pb.PromiseAllRequest)
_NEWER = {
    STORAGE.method(each)
    for each in (
        pb.PromiseAllRequest,
        pb.InstallAllRequest,
        pb.TellTailsRequest,
        pb.LookBackAllRequest,
        pb.CreateAllRequest,
        pb.DropVolumeRequest,
    )
}


def of_older_release(handlers: Handlers) -> Handlers:
    """Return the handlers of a node that answers only for one segment at a time."""
    unary = {name: each for name, each in handlers.unary.items() if name not in _NEWER}
    return Handlers(unary, handlers.stream)


class PromiseChecker:
    """The promises of one node, across its restarts."""

    def __init__(self) -> None:
        self.promised: dict[int, int] = {}
        """By volume."""

    def watching(self, handlers: Handlers) -> Handlers:
        async def promise_all(data: bytes) -> bytes:
            reply, request = await handlers.unary[_PROMISE_ALL](data), pb.PromiseAllRequest.FromString(data)
            if not all(answer.error for answer in pb.SegmentAnswers.FromString(reply).answer):
                self.promised[request.volume] = max(request.epoch, self.promised.get(request.volume, 0))
            return reply

        return Handlers({**handlers.unary, _PROMISE_ALL: promise_all}, handlers.stream)

    def check(self, node: StorageNode) -> None:
        """A node may forget a volume of which it has no segment."""
        self.promised = {id: epoch for id, epoch in self.promised.items() if node.host.segments_of(id)}
        for volume, epoch in self.promised.items():
            for segment in node.host.segments_of(volume):
                has = segment.chain.promised
                assert has >= epoch, f"{node.id} has promised epoch {epoch}, but {segment.id} accepts {has}"
