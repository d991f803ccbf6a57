"""The send queue and the flow control for one storage node. Pure.

A group's frames are sent in commit order. Sending stops while too many bytes are unacknowledged. When the queue grows too long,
it drops the frames that a write quorum has, and the node's segments fetch them from their peers.
"""

from collections import defaultdict, deque
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from typing import Final

from volume.frame import split_by_size
from volume.ids import GroupId, Lsn
from volume.limits import APPEND_MESSAGE_BYTES_MAX, MIB
from volume_client.writing.frames import Frame

_WINDOW_BYTES: Final = 4 * MIB
_QUEUE_BYTES_MAX: Final = 16 * MIB


class Batch:
    """Frames that are sent together. Nodes that host all of their groups get the same bytes."""

    def __init__(self, frames: Sequence[Frame]) -> None:
        self.frames = frames
        self.groups: set[GroupId] = set()
        self.size_bytes = 0
        for frame in frames:
            self.groups.add(frame.group)
            self.size_bytes += len(frame.data)
        self.message = b""
        """The encoded message, cached by the first client that needs it."""
        self.compressed: dict[tuple[Lsn, ...], Awaitable[bytes]] = {}
        """Likewise the large, compressed messages that begin with this batch, by the last LSNs of their frames."""

    def within(self, groups: set[GroupId]) -> "Batch":
        """Return the part that belongs to these groups."""
        return (
            self if groups >= self.groups else Batch([each for each in self.frames if each.group in groups])
        )


def batches_of(frames: Sequence[Frame]) -> Iterable[Batch]:
    """Split the frames into batches that each fit into one message."""
    if len(frames) == 1:
        return [Batch(frames)]
    return map(Batch, split_by_size(frames, APPEND_MESSAGE_BYTES_MAX, lambda frame: len(frame.data)))


class SendQueue:
    """The frames for one storage node that are queued, and those that are sent but not acknowledged."""

    def __init__(self, pgcl: Mapping[GroupId, Lsn]) -> None:
        self.waiting_bytes = 0
        self.groups: set[GroupId] = set()
        """The groups that the stream carries. Frames of other groups are omitted."""
        self._pgcl = pgcl
        self._waiting: deque[Batch] = deque()
        self._sent = defaultdict[GroupId, deque[Frame]](deque)
        """An idle group has no entry."""
        self._sent_bytes = 0

    def reset(self) -> None:
        """Empty the queue, because its stream has closed."""
        self.groups, self._waiting, self._sent = set(), deque(), defaultdict(deque)
        self.waiting_bytes = self._sent_bytes = 0

    def join(self, groups: Iterable[GroupId], frames: Iterable[Frame]) -> None:
        """Add groups to the stream, starting with these frames of theirs."""
        for group in groups:
            assert group not in self.groups
            self.groups.add(group)
        for frame in sorted(frames, key=lambda frame: frame.last_lsn):
            self._waiting.append(Batch([frame]))
            self.waiting_bytes += len(frame.data)

    def leave(self, group: GroupId) -> None:
        """Stop sending this group's frames, and stop waiting for its acknowledgements."""
        self.groups.discard(group)
        for frame in self._sent.pop(group, ()):
            self._sent_bytes -= len(frame.data)

    @property
    def has_room(self) -> bool:
        return self._sent_bytes < _WINDOW_BYTES

    @property
    def is_open(self) -> bool:
        """True if a batch could be sent immediately."""
        return not self._waiting and self._sent_bytes < _WINDOW_BYTES

    def passes(self, batch: Batch) -> bool:
        """Return whether the whole batch can bypass the queue. If so, record it as sent."""
        if self._waiting or self._sent_bytes >= _WINDOW_BYTES or not self.groups >= batch.groups:
            return False
        for frame in batch.frames:
            self._sent[frame.group].append(frame)
        self._sent_bytes += batch.size_bytes
        return True

    def offer(self, batch: Batch) -> int:
        """Enqueue the batch. Return how many batches were dropped on overflow because a write quorum has them."""
        batch = batch.within(self.groups)
        if not batch.frames:
            return 0
        self._waiting.append(batch)
        self.waiting_bytes += batch.size_bytes
        return self._drop_what_a_quorum_has() if self.waiting_bytes > _QUEUE_BYTES_MAX else 0

    def _drop_what_a_quorum_has(self) -> int:
        kept = deque(batch for batch in self._waiting if self._is_wanted(batch))
        dropped = len(self._waiting) - len(kept)
        self._waiting = kept
        self.waiting_bytes = sum(batch.size_bytes for batch in kept)
        return dropped

    def _is_wanted(self, batch: Batch) -> bool:
        return any(frame.last_lsn > self._pgcl[frame.group] for frame in batch.frames)

    def take(self) -> list[Batch]:
        """Dequeue as many batches as fit into one message, or none while the send window is full."""
        waiting = self._waiting
        taken: list[Batch] = []
        if self._sent_bytes >= _WINDOW_BYTES:
            return taken
        size = 0
        while waiting and (not taken or size + waiting[0].size_bytes <= APPEND_MESSAGE_BYTES_MAX):
            batch = waiting.popleft()
            taken.append(batch)
            size += batch.size_bytes
            for frame in batch.frames:
                if frame.group in self.groups:
                    self._sent[frame.group].append(frame)
                    self._sent_bytes += len(frame.data)
        self.waiting_bytes -= size
        return taken

    def on_acknowledged(self, group: GroupId, scl: Lsn) -> bool:
        """Record an acknowledgement. Return True if it has reopened the send window."""
        sent = self._sent.get(group)
        was_full = self._sent_bytes >= _WINDOW_BYTES
        while sent and sent[0].last_lsn <= scl:
            self._sent_bytes -= len(sent.popleft().data)
        if not sent:
            self._sent.pop(group, None)
        return was_full and self._sent_bytes < _WINDOW_BYTES
