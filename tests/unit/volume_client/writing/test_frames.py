"""A commit's frames decode to its changes, numbered without gaps and chained within each group."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import volume.frame
from volume.frame import check_frame, frame_records
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId, group_of
from volume.limits import LSN_ALLOCATION_LIMIT
from volume.redo_record import FLAG_CPL, RedoRecord
from volume_client.writing import frames as frames_module
from volume_client.writing.durable_frontier import SentCommit
from volume_client.writing.frames import Change, Frame, Framer, Unacknowledged

_PAGES_PER_GROUP = 4
_GROUPS = 3
_FIRST = 101
_ENDS = (90, 80, 0)

Sent = list[tuple[SentCommit, list[Frame]]]
commits = st.lists(st.lists(st.integers(1, 4 * _GROUPS), max_size=5), min_size=1, max_size=8)
frame_sizes = st.sampled_from([64, 200, 1 << 18])


def _framer() -> Framer:
    framer = Framer(VolumeId(7), Epoch(3), _PAGES_PER_GROUP, Lsn(_FIRST))
    for group, end in enumerate(_ENDS):
        framer.add_group(GroupId(group), Lsn(end))
    return framer


def _changes(pages: list[int]) -> list[Change]:
    changes = [Change(PageNumber(page), Lsn(0), page * 3, 0, b"p" * (20 + page)) for page in pages]
    return [*changes, Change(PageNumber(1), Lsn(0), 7, FLAG_CPL, b"commit stamp and more")]


def _send(described: list[list[int]], frame_bytes: int) -> Sent:
    framer, sent = _framer(), []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(volume.frame, "FRAME_BYTES_MAX", frame_bytes)
        for pages in described:
            sent.append(framer.frames_of(_changes(pages), Lsn(95)))
    return sent


def _records(frames: list[Frame]) -> list[RedoRecord]:
    return sorted(record for frame in frames for record in frame_records(frame.data))


@settings(max_examples=50, deadline=None)
@given(commits, frame_sizes)
def test_frames_hold_the_changes_numbered_without_a_gap(described: list[list[int]], frame_bytes: int) -> None:
    next_lsn = _FIRST
    for pages, (commit, frames) in zip(described, _send(described, frame_bytes), strict=True):
        changes, records = _changes(pages), _records(frames)
        assert [record.lsn for record in records] == list(range(next_lsn, next_lsn + len(changes)))
        for record, change in zip(records, changes, strict=True):
            found = (record.page_number, record.page_prev_lsn, record.page_crc, record.flags, record.payload)
            assert found == change
        assert commit.lsn == records[-1].lsn
        ends = {group_of(record.page_number, _PAGES_PER_GROUP): record.lsn for record in records}
        assert dict(commit.ends) == ends
        next_lsn += len(changes)


@settings(max_examples=50, deadline=None)
@given(commits, frame_sizes)
def test_each_group_has_its_own_unbroken_chain(described: list[list[int]], frame_bytes: int) -> None:
    sent = _send(described, frame_bytes)
    for group, end in enumerate(_ENDS):
        previous = end
        for frame in (frame for _, frames in sent for frame in frames if frame.group == group):
            header = check_frame(frame.data)
            assert (header.volume, header.group, header.epoch, header.vdl) == (7, group, 3, 95)
            assert header.prev_lsn == previous, "frames follow each other"
            for record in frame_records(frame.data):
                assert record.group_prev_lsn == previous
                assert group_of(record.page_number, _PAGES_PER_GROUP) == group
                previous = record.lsn
            assert frame.last_lsn == header.last_lsn == previous
            assert header.body_size <= frame_bytes or header.record_count == 1


@settings(max_examples=30, deadline=None)
@given(commits, st.lists(st.tuples(st.integers(0, _GROUPS - 1), st.integers(80, 160)), max_size=6))
def test_frames_are_kept_until_a_quorum_has_them(
    described: list[list[int]], released: list[tuple[int, int]]
) -> None:
    frames = [frame for _, frames in _send(described, 200) for frame in frames]
    kept = Unacknowledged()
    kept.add(frames)
    pgcl = dict.fromkeys(range(_GROUPS), 0)
    for group, lsn in released:
        kept.release(GroupId(group), Lsn(lsn))
        pgcl[group] = max(pgcl[group], lsn)
    left = [frame for frame in frames if frame.last_lsn > pgcl[frame.group]]
    for group in range(_GROUPS):
        assert kept.of(GroupId(group)) == [frame for frame in left if frame.group == group]
    assert kept.size_bytes == sum(len(frame.data) for frame in left)


@pytest.mark.parametrize(
    ("why", "vdl", "given_out", "left"),
    [
        ("all after opening, though the first LSN lies far above", 95, 0, LSN_ALLOCATION_LIMIT),
        ("less by what was given out", 95, 3, LSN_ALLOCATION_LIMIT - 3),
        ("a VDL below the first LSN changes nothing", 99, 3, LSN_ALLOCATION_LIMIT - 3),
        ("as much as became durable comes back", 102, 3, LSN_ALLOCATION_LIMIT - 1),
        ("all once everything is durable", 103, 3, LSN_ALLOCATION_LIMIT),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_lsns_left(why: str, vdl: int, given_out: int, left: int) -> None:
    framer = _framer()
    if given_out:
        framer.frames_of(_changes([5] * (given_out - 1)), Lsn(95))
    assert framer.lsns_left(Lsn(vdl)) == left


def test_more_lsns_than_there_are_and_a_commit_without_an_end_are_bugs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(frames_module, "LSN_ALLOCATION_LIMIT", 3)
    framer = _framer()
    framer.frames_of(_changes([1, 2]), Lsn(95))
    with pytest.raises(AssertionError):
        framer.frames_of(_changes([1]), Lsn(95))
    with pytest.raises(AssertionError, match="complete"):
        framer.frames_of(_changes([1])[:1], Lsn(103))
    with pytest.raises(AssertionError):
        framer.add_group(GroupId(2), Lsn(0))
