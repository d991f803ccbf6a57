"""Collects frames for the next log chunk, and proves that it is complete. Pure."""

from collections import defaultdict
from collections.abc import Iterable

from backup.chunks import encode_chunk
from backup.contents import LogPosition
from volume.errors import CorruptRecord
from volume.frame import HEADER_SIZE, FrameHeader, clip_frame, read_header, split_frames
from volume.ids import LSN_ZERO, Lsn
from volume.redo_record import NO_COMMIT, Commit, commit_of, split_records
from volume.timeline import Timeline

_Frames = list[tuple[FrameHeader, bytes]]


class ChunkBuilder:
    """The builder of one log chunk."""

    def __init__(self, start: LogPosition, timeline: Timeline) -> None:
        self._start = start
        self._timeline = timeline
        self._frames: defaultdict[int, _Frames] = defaultdict(list)
        self.size_bytes = 0

    def reached(self, group: int) -> Lsn:
        """Return the last record of the group's contiguous log."""
        frames = self._frames[group]
        return frames[-1][0].last_lsn if frames else self._start.end_of(group)

    def add(self, group: int, frames: bytes) -> bool:
        """Add the frames that continue the group's log. Returns False if none does. Raises CorruptRecord."""
        end = before = self.reached(group)
        for header, frame in split_frames(frames):
            if header.last_lsn <= end:
                continue
            if header.first_lsn <= end:
                header, frame = _clipped(frame, end, header.last_lsn)
            if header.prev_lsn != end or header.group != group:
                break
            self._frames[group].append((header, frame))
            self.size_bytes += len(frame)
            end = header.last_lsn
        return end > before

    def seal(self, up_to: Lsn, groups: int) -> bytes:
        """Encode the log chunk up to this durable LSN. Raises CorruptRecord unless it has every record.

        Each valid LSN is one record, so counting them also detects the log of a group that was never fetched.
        """
        start, timeline = self._start, self._timeline
        kept = {group: below for group, frames in self._frames.items() if (below := _up_to(frames, up_to))}
        wanted = sum(last - first + 1 for first, last in timeline.kept(Lsn(start.lsn + 1), up_to))
        found = sum(header.record_count for frames in kept.values() for header, _ in frames)
        ends, sections = [*start.ends, *[LSN_ZERO] * groups][:groups], [b""] * groups
        for group, frames in kept.items():
            ends[group], sections[group] = frames[-1][0].last_lsn, b"".join(frame for _, frame in frames)
        unchecked = [ends[group] for group in kept] if timeline == start.timeline else ends
        if found != wanted or not all(map(timeline.counts, unchecked)):
            raise CorruptRecord(f"the nodes have {found} of the {wanted} records after lsn {start.lsn}")
        commit = _last_commit(each for frames in kept.values() for each in frames)
        end = LogPosition(up_to, commit.time_us or start.time_us, timeline, tuple(ends))
        return encode_chunk(start.lsn, end, commit.lsn, sections)


def _clipped(frame: bytes, after: int, up_to: Lsn) -> tuple[FrameHeader, bytes]:
    clipped = clip_frame(frame, lambda lsn: after < lsn <= up_to)
    if clipped is None:
        raise CorruptRecord(f"cut a frame at lsn {up_to}: its records do not match its header")
    return read_header(clipped), clipped


def _up_to(frames: _Frames, lsn: Lsn) -> _Frames:
    kept = [each for each in frames if each[0].first_lsn <= lsn]
    if kept and kept[-1][0].last_lsn > lsn:
        kept[-1] = _clipped(kept[-1][1], 0, lsn)
    return kept


def _last_commit(frames: Iterable[tuple[FrameHeader, bytes]]) -> Commit:
    last = NO_COMMIT
    for header, frame in sorted(frames, key=lambda each: each[0].last_lsn, reverse=True):
        if header.last_lsn <= last.lsn:
            break
        last = max(
            [last, *(commit_of(record) or NO_COMMIT for _, record in split_records(frame, HEADER_SIZE))]
        )
    return last
