"""Checks that a storage node keeps the promises and timelines that it has confirmed. It sees only the node's replies."""

from clients.storage import STORAGE
from proto import storage_pb2 as pb
from runtime.rpc.transport import Handlers
from storage_node.node import StorageNode

_PROMISE_ALL = STORAGE.method(pb.PromiseAllRequest)
_INSTALL_ALL = STORAGE.method(pb.InstallAllRequest)


def _has_epochs(node: StorageNode, key: tuple[int, int], promised: int, installed: int) -> bool | None:
    """Returns None if the node has no such working segment."""
    segment = node.host.segments.get(key)
    if segment is None or segment.failed is not None or segment.group_slot.removed:
        return None
    return segment.chain.promised >= promised and segment.chain.timeline.epoch >= installed


class PromiseChecker:
    """The promises of one node, across its restarts."""

    def __init__(self) -> None:
        self.promised: dict[int, int] = {}
        """By volume."""
        self.of_segments: dict[tuple[int, int], tuple[int, int]] = {}
        """By volume and group: the epochs of the promise and of the timeline."""

    def _note(self, volume: int, group: int, promised: int, installed: int) -> None:
        before = self.of_segments.get((volume, group), (0, 0))
        self.of_segments[volume, group] = max(before[0], promised), max(before[1], installed)

    def watching(self, handlers: Handlers) -> Handlers:
        async def promise_all(data: bytes) -> bytes:
            reply, request = await handlers.unary[_PROMISE_ALL](data), pb.PromiseAllRequest.FromString(data)
            if not all(answer.error for answer in pb.SegmentAnswers.FromString(reply).answer):
                self.promised[request.volume] = max(request.epoch, self.promised.get(request.volume, 0))
            return reply

        async def install_all(data: bytes) -> bytes:
            reply, request = await handlers.unary[_INSTALL_ALL](data), pb.InstallAllRequest.FromString(data)
            for asked, answer in zip(
                request.segment, pb.SegmentAnswers.FromString(reply).answer, strict=True
            ):
                if not answer.error:
                    self._note(request.volume, asked.group, request.epoch, request.epoch)
            return reply

        watched = {_PROMISE_ALL: promise_all, _INSTALL_ALL: install_all}
        return Handlers({**handlers.unary, **watched}, handlers.stream)

    def on_stop(self, node: StorageNode) -> None:
        """Forget the segments that were removed or replaced since their replies."""
        self.of_segments = {
            key: epochs for key, epochs in self.of_segments.items() if _has_epochs(node, key, *epochs)
        }

    def check_after_restart(self, node: StorageNode) -> None:
        for key, epochs in self.of_segments.items():
            assert _has_epochs(node, key, *epochs) is not False, (
                f"{node.id} has confirmed the promise and timeline {epochs} for {key}, and has lost one"
            )

    def check(self, node: StorageNode) -> None:
        """A node may forget a volume of which it has no segment."""
        self.promised = {id: epoch for id, epoch in self.promised.items() if node.host.segments_of(id)}
        for volume, epoch in self.promised.items():
            for segment in node.host.segments_of(volume):
                has = segment.chain.promised
                assert has >= epoch, f"{node.id} has promised epoch {epoch}, but {segment.id} accepts {has}"
