"""Encodes a commit's changes as log frames, and retains the frames until a write quorum has them. Pure.

Records get their LSNs in the order of the changes. Each protection group has its own chain: a record points back to the
previous record of its group. When a segment's stream fails, the writer resends the retained frames. Older frames are on
a write quorum, from which the segment fetches them by gossip.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from volume.frame import encode_frames
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId, page_base
from volume.limits import LSN_ALLOCATION_LIMIT
from volume.redo_record import FLAG_CPL, HEADER
from volume_client.writing.durable_frontier import SentCommit


class Change(NamedTuple):
    """The change of one page, before it gets an LSN."""

    page: PageNumber
    page_prev_lsn: Lsn
    page_crc: int
    flags: int
    payload: bytes


class Frame(NamedTuple):
    """An encoded frame, with its group and its last LSN."""

    group: GroupId
    last_lsn: Lsn
    data: bytes


class Position(NamedTuple):
    """Where the next commit continues the log."""

    volume: VolumeId
    epoch: Epoch
    pages_per_group: int
    first_lsn: Lsn


class Framer:
    """Allocates LSNs, links each group's chain, and encodes changes as frames."""

    def __init__(self, volume: VolumeId, epoch: Epoch, pages_per_group: int, next_lsn: Lsn) -> None:
        self._volume = volume
        self._epoch = epoch
        self._pages_per_group = pages_per_group
        self.next_lsn = next_lsn
        self._floor = Lsn(next_lsn - 1)
        self._ends: dict[GroupId, Lsn] = {}
        """Each group's last record."""
        self._bases: dict[GroupId, int] = {}

    def add_group(self, group: GroupId, end: Lsn) -> None:
        assert group not in self._ends
        self._bases[group] = page_base(group, self._pages_per_group)
        self._ends[group] = end

    def lsns_left(self, vdl: Lsn) -> int:
        """Return how many LSNs the writer may still allocate before it reaches the allocation limit above the VDL."""
        return max(vdl, self._floor) + LSN_ALLOCATION_LIMIT - self.next_lsn + 1

    def skip(self, frames: Iterable[Frame]) -> SentCommit:
        """Advance past these frames of the fast path, which together end with a whole commit."""
        ends = {frame.group: frame.last_lsn for frame in frames}
        assert min(ends.values()) >= self.next_lsn
        self._ends.update(ends)
        self.next_lsn = Lsn(max(ends.values()) + 1)
        return SentCommit(Lsn(self.next_lsn - 1), tuple(ends.items()))

    def frames_of(self, changes: Sequence[Change], vdl: Lsn) -> tuple[SentCommit, list[Frame]]:
        """Assign LSNs to the changes of one commit, in order, and encode them as frames."""
        assert changes[-1].flags & FLAG_CPL, "a commit's last record says that it is complete"
        assert len(changes) <= self.lsns_left(vdl)
        lsn, ends, bases, pages_per_group = self.next_lsn, self._ends, self._bases, self._pages_per_group
        records: defaultdict[GroupId, list[bytes]] = defaultdict(list)
        for page, page_prev, crc, flags, payload in changes:
            group = GroupId((page - 1) // pages_per_group)
            header = HEADER.pack(lsn, ends[group], page_prev, page - bases[group], crc, flags, len(payload))
            records[group].append(header + payload)
            ends[group] = lsn
            lsn = Lsn(lsn + 1)
        self.next_lsn = lsn
        frames = [
            Frame(group, last_lsn, frame)
            for group, own in records.items()
            for last_lsn, frame in encode_frames(self._volume, group, self._epoch, own, vdl)
        ]
        return SentCommit(Lsn(lsn - 1), tuple((group, ends[group]) for group in records)), frames

    # For native/instance/framing.c, which does the work of `frames_of`

    @property
    def position(self) -> Position:
        return Position(self._volume, self._epoch, self._pages_per_group, self.next_lsn)

    def chain_of(self, group: GroupId) -> tuple[Lsn, int]:
        """Return the group's last record, and its `page_base`."""
        return self._ends[group], self._bases[group]

    def advance(self, changes: int, ends: Mapping[GroupId, Lsn], vdl: Lsn) -> SentCommit:
        """Advance past the next commit, which has this many changes, and these last records in its groups."""
        assert changes <= self.lsns_left(vdl)
        self._ends.update(ends)
        self.next_lsn = Lsn(self.next_lsn + changes)
        return SentCommit(Lsn(self.next_lsn - 1), tuple(ends.items()))


class Unacknowledged:
    """The frames that no write quorum of their group has acknowledged yet."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._frames: dict[GroupId, deque[Frame]] = {}

    def add(self, frames: Iterable[Frame]) -> None:
        for frame in frames:
            self._frames.setdefault(frame.group, deque()).append(frame)
            self.size_bytes += len(frame.data)

    def release(self, group: GroupId, pgcl: Lsn) -> None:
        """Discard the group's frames up to `pgcl`, which a write quorum has."""
        frames = self._frames.get(group)
        while frames and frames[0].last_lsn <= pgcl:
            self.size_bytes -= len(frames.popleft().data)

    def of(self, group: GroupId) -> list[Frame]:
        return list(self._frames.get(group, ()))
