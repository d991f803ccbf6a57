"""A segment's log chain: which frames it accepts, which it buffers until a gap is filled, and its SCL. Pure.

Frames arrive from the writer or from a peer, in any order and any number of times. The chain returns the bytes to
append to the hot log. They become durable (`durable_scl`) once the node reports that they are synced.

Invariants: durable_scl <= scl; each buffered frame begins above scl; no accepted record is annulled.
"""

from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, NamedTuple

from volume.errors import StaleEpoch, StaleTimeline
from volume.frame import FrameHeader, clip_frame, frame_records, read_header
from volume.ids import LSN_ZERO, Epoch, Lsn
from volume.limits import WAITING_BYTES_MAX
from volume.redo_record import RecordKey, key_of
from volume.timeline import EMPTY_TIMELINE, Timeline


class AcceptedFrames(NamedTuple):
    """What the caller must do after offering a frame.

    It appends `frame` to the hot log, unless that is empty. It adds `chained`, the frames that now continue the chain,
    to the memory table in order.
    """

    frame: bytes
    chained: list[bytes]


class _BufferedFrame(NamedTuple):
    """An out-of-order frame that is buffered until the gap before it is filled."""

    prev_lsn: Lsn
    last_lsn: Lsn
    frame: bytes


NOTHING: Final = AcceptedFrames(b"", [])


class Chain:
    """The replication state of one segment: its SCL, promised epoch, timeline, known VDL, and out-of-order frames."""

    def __init__(
        self,
        scl: Lsn = LSN_ZERO,
        promised: Epoch = EMPTY_TIMELINE.epoch,
        timeline: Timeline = EMPTY_TIMELINE,
        known_vdl: Lsn = LSN_ZERO,
    ) -> None:
        self.scl = scl
        self.durable_scl = scl
        self.promised = promised
        self.timeline = timeline
        self.known_vdl = known_vdl
        self._buffered: list[_BufferedFrame] = []
        self._buffered_bytes = 0

    @property
    def has_gap(self) -> bool:
        return bool(self._buffered)

    @property
    def lacks_durable_log(self) -> bool:
        """True if the gap ends at or below the known VDL, so that the missing log was acknowledged."""
        return self.has_gap and self._buffered[0].prev_lsn <= self.known_vdl

    @property
    def is_settled(self) -> bool:
        """True if everything is synced, no frame is buffered, and no LSN above the SCL is annulled."""
        annulled = self.timeline.annulled
        return (
            self.durable_scl == self.scl
            and not self._buffered
            and (not annulled or annulled[-1][1] < self.scl)
        )

    @property
    def buffered_frames(self) -> list[bytes]:
        """The buffered frames above a gap, ascending. They are in the hot log, too."""
        return [held.frame for held in self._buffered]

    def check_writer(self, epoch: Epoch) -> None:
        """Reject a writer unless both the promise and the timeline are of its epoch. Raises StaleEpoch, StaleTimeline."""
        self.check_promised(epoch, "append")
        if epoch != self.promised or epoch != self.timeline.epoch:
            raise StaleTimeline(
                f"append in epoch {epoch}: the timeline here is of epoch {self.timeline.epoch}"
            )

    def check_promised(self, epoch: Epoch, doing: str) -> None:
        """Reject a request of this epoch if a newer one is promised. Raises StaleEpoch."""
        if epoch < self.promised:
            raise StaleEpoch(f"{doing} in epoch {epoch}: epoch {self.promised} is promised")

    def check_timeline(self, epoch: Epoch) -> None:
        """Reject a reader with a newer timeline, since ours may include log that is annulled there.
        Raises StaleTimeline."""
        if self.timeline.epoch < epoch:
            raise StaleTimeline(
                f"read in the timeline of epoch {epoch}: the segment has that of {self.timeline.epoch}"
            )

    def learn_vdl(self, vdl: Lsn) -> None:
        """Record that the volume is durable up to `vdl`. The known VDL never decreases."""
        if vdl > self.known_vdl:
            self.known_vdl = vdl

    def offer(self, header: FrameHeader, frame: bytes) -> AcceptedFrames:
        """Accept a verified frame. Nothing is appended if it is a duplicate, is annulled, or does
        not fit into the buffer."""
        if header.epoch > self.timeline.epoch:
            raise StaleTimeline(
                f"take frame of epoch {header.epoch}: the timeline is of {self.timeline.epoch}"
            )
        # This must follow the check above: the VDL of a newer timeline would cover records that are annulled in it.
        self.learn_vdl(header.vdl)
        if header.last_lsn <= self.scl:
            return NOTHING
        if not self.timeline.counts_all(header.first_lsn, header.last_lsn) or header.prev_lsn < self.scl:
            clipped = clip_frame(frame, lambda lsn: lsn > self.scl and self.timeline.counts(lsn))
            if clipped is None:
                return NOTHING
            frame = clipped
            header = read_header(frame)
        if header.prev_lsn != self.scl:
            return self._buffer(header, frame)
        self.scl = header.last_lsn
        chained = [frame, *self._take_buffered()] if self._buffered else [frame]
        return AcceptedFrames(frame, chained)

    def _buffer(self, header: FrameHeader, frame: bytes) -> AcceptedFrames:
        if self._buffered_bytes + len(frame) > WAITING_BYTES_MAX:
            return NOTHING  # gossip fetches it again later
        # Skip the frame if a buffered one has the same start and ends no earlier. The list is sorted, because it may be
        # long.
        at = bisect_left(self._buffered, (header.prev_lsn, header.last_lsn))
        if at < len(self._buffered) and self._buffered[at].prev_lsn == header.prev_lsn:
            return NOTHING
        self._buffered.insert(at, _BufferedFrame(header.prev_lsn, header.last_lsn, frame))
        self._buffered_bytes += len(frame)
        return AcceptedFrames(frame, [])

    def _take_buffered(self) -> list[bytes]:
        """Remove and return the buffered frames that now continue the chain."""
        chained = []
        while self._buffered and self._buffered[0].prev_lsn <= self.scl:
            held = self._buffered.pop(0)
            self._buffered_bytes -= len(held.frame)
            if held.last_lsn <= self.scl:
                continue
            frame: bytes | None = held.frame
            if held.prev_lsn < self.scl:
                frame = clip_frame(held.frame, lambda lsn: lsn > self.scl)
            if frame is not None:
                chained.append(frame)
                self.scl = held.last_lsn
        return chained

    def on_synced(self, scl: Lsn) -> None:
        """Record that all frames up to `scl` are durable."""
        self.durable_scl = max(self.durable_scl, min(scl, self.scl))

    def promise(self, epoch: Epoch) -> bool:
        """Reject older epochs from now on. Return True if the promise is new; it must then be
        durable before it is reported."""
        self.check_promised(epoch, "promise")
        new = epoch > self.promised
        self.promised = epoch
        return new

    def install(self, timeline: Timeline, counted_scl: Lsn) -> None:
        """Adopt a newer timeline. `counted_scl` is the chain's last LSN that is valid in it."""
        assert timeline.epoch > self.timeline.epoch
        self.timeline = timeline
        self.promised = max(self.promised, timeline.epoch)
        self.scl = counted_scl
        self.durable_scl = min(self.durable_scl, counted_scl)
        held, self._buffered, self._buffered_bytes = self._buffered, [], 0
        for old in held:
            frame = clip_frame(old.frame, lambda lsn: lsn > self.scl and timeline.counts(lsn))
            if frame is not None:
                self._buffer(read_header(frame), frame)

    def jump(self, scl: Lsn) -> list[bytes]:
        """Advance the SCL to `scl`, up to which copied layers have the log. Return the buffered frames that follow."""
        assert scl > self.scl
        self.scl = self.durable_scl = scl
        return self._take_buffered()


class TailReport(NamedTuple):
    """The log above the known VDL, as a promise reports it."""

    runs: list[tuple[Lsn, Lsn]]
    cpls: list[Lsn]
    chain_base: Lsn


class KeyRun(NamedTuple):
    """Records of one group with consecutive LSNs. Each record follows the one before it in the group."""

    first: Lsn
    last: Lsn
    previous: Lsn
    """The group's record before the first one."""
    cpls: tuple[Lsn, ...]


def key_runs(keys: Iterable[RecordKey]) -> list[KeyRun]:
    """Join keys with consecutive LSNs into runs. The keys are ascending, and may contain duplicates."""
    runs: list[KeyRun] = []
    cpls: list[Lsn] = []
    first = last = before = LSN_ZERO
    for lsn, previous, is_cpl in keys:
        if lsn <= last:
            continue
        if lsn != last + 1 or previous != last or not last:
            if last:
                runs.append(KeyRun(first, last, before, tuple(cpls)))
            first, before, cpls = lsn, previous, []
        last = lsn
        if is_cpl:
            cpls.append(lsn)
    return [*runs, KeyRun(first, last, before, tuple(cpls))] if last else runs


def report(held: Iterable[KeyRun], scl: Lsn, known_vdl: Lsn) -> TailReport:
    """Report the runs and CPLs above `known_vdl`. The runs in `held` are ascending, and may contain duplicate records."""
    runs: list[tuple[Lsn, Lsn]] = []
    cpls: list[Lsn] = []
    chain_base = scl
    told = known_vdl
    for first, last, previous, own_cpls in held:
        if last <= known_vdl:
            continue
        if first <= known_vdl:
            first, previous = Lsn(known_vdl + 1), known_vdl
        if first <= scl and chain_base >= first:
            chain_base = previous
        if last <= told:
            continue
        if runs and runs[-1][1] >= first - 1:
            runs[-1] = (runs[-1][0], last)
        else:
            runs.append((first, last))
        cpls += [cpl for cpl in own_cpls if cpl > told]
        told = last
    return TailReport(runs, cpls, chain_base)


def keys_in(frames: Iterable[bytes]) -> list[RecordKey]:
    """Return the keys of all records in the frames, ascending and without duplicates."""
    return sorted({key_of(record) for frame in frames for record in frame_records(frame)})
