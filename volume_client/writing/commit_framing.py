"""Encodes the pages of a commit as frames: with native/instance/framing.c, or else with the Python fallback in redo.py and frames.py.

The C module calls lz4 inside the Python package of that name, so both produce the same bytes.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple, cast

from native import Capability, core, has
from volume import frame
from volume.ids import GroupId, Lsn, PageNumber, group_of
from volume_client.versions import DATA, LSN, Difference, Version
from volume_client.writing.durable_frontier import SentCommit
from volume_client.writing.frames import Frame, Framer, Position
from volume_client.writing.redo import Redo

_WORKER_PAGES_MIN: Final = 96
"""A smaller commit costs the event loop hardly more than passing it to a worker."""


class FramingGrant(NamedTuple):
    """The argument of native/instance/framing.c. Redo and Framer describe the fields."""

    pages: dict[PageNumber, bytes]
    versions: list[Version | None]
    differences: dict[PageNumber, Difference]
    next_stamp: Callable[[], bytes]
    chain_of: Callable[[GroupId], tuple[Lsn, int]]
    position: Position
    vdl: Lsn
    body_bytes_max: int
    whole_one_in: int
    large_change_bytes: int
    releases_gil: bool = False


frame_pages = core.frame_pages if has(Capability.LZ4) else None
"""None if the installation has no C extension, or if lz4 hides its functions."""


class FramedCommit(NamedTuple):
    """A commit that is ready to be sent."""

    pages: list[PageNumber]
    """The pages that have changed, in LSN order."""
    commit: SentCommit
    frames: list[Frame]


def frame_commit(
    pages: Mapping[PageNumber, bytes], redo: Redo, framer: Framer, time_s: float, size_pages: int, vdl: Lsn
) -> FramedCommit | None:
    """Encode a commit. Return None if no page has changed."""
    if frame_pages is None:
        if not (changes := redo.changes_of(pages, time_s, size_pages)):
            return None
        return FramedCommit([change.page for change in changes], *framer.frames_of(changes, vdl))
    grant = FramingGrant(
        dict(pages),
        *redo.versions_of(pages),
        partial(redo.next_stamp, time_s, size_pages),
        framer.chain_of,
        framer.position,
        vdl,
        frame.FRAME_BYTES_MAX,
        *redo.limits,
    )
    changed, made = frame_pages(grant)
    if not changed:
        return None
    frames = list(map(Frame._make, made))
    return FramedCommit(changed, framer.advance(len(changed), _ends_of(frames), vdl), frames)


def _ends_of(frames: list[Frame]) -> dict[GroupId, Lsn]:
    return {each.group: each.last_lsn for each in frames}


class NumberedCommit(NamedTuple):
    """A commit that has its LSNs and its stamp, but no frames yet. It refers to nothing that later commits change."""

    pages: list[PageNumber]
    commit: SentCommit
    grant: FramingGrant

    def pack(self) -> FramedCommit:
        """Return what `frame_commit` would have returned. Any thread may call this."""
        changed, made = core.frame_pages(self.grant)
        frames = list(map(Frame._make, made))
        assert changed == self.pages and _ends_of(frames) == dict(self.commit.ends)
        return FramedCommit(self.pages, self.commit, frames)


def is_worth_a_worker(pages: Mapping[PageNumber, bytes]) -> bool:
    return frame_pages is not None and len(pages) >= _WORKER_PAGES_MIN


def _last_lsns(pages: list[PageNumber], position: Position) -> dict[GroupId, Lsn]:
    """Return the last LSN that these pages get in each group."""
    size = position.pages_per_group
    if (group := group_of(min(pages), size)) == group_of(max(pages), size):
        return {group: Lsn(position.first_lsn + len(pages) - 1)}
    numbered = enumerate(pages, position.first_lsn)
    return cast("dict[GroupId, Lsn]", {(page - 1) // size: lsn for lsn, page in numbered})


def number_commit(
    pages: Mapping[PageNumber, bytes], redo: Redo, framer: Framer, time_s: float, size_pages: int, vdl: Lsn
) -> NumberedCommit | None:
    """Like `frame_commit`, but leave the packing and the checksums for later."""
    (versions, differences), position = redo.versions_of(pages), framer.position
    changed = [
        page
        for (page, after), before in zip(pages.items(), versions, strict=True)
        if before is None or not before[LSN] or before[DATA] != after
    ]
    if not changed:
        return None
    if len(changed) < len(pages):  # the queue's limit counts only the changed pages, so keep no others
        version_of = dict(zip(pages, versions, strict=True))
        pages, versions = {page: pages[page] for page in changed}, [version_of[page] for page in changed]
    ends = _last_lsns(changed, position)
    chains = {group: framer.chain_of(group) for group in ends}
    stamp = redo.next_stamp(time_s, size_pages)
    grant = FramingGrant(
        dict(pages),
        versions,
        differences,
        lambda: stamp,
        chains.__getitem__,
        position,
        vdl,
        frame.FRAME_BYTES_MAX,
        *redo.limits,
        releases_gil=True,
    )
    return NumberedCommit(changed, framer.advance(len(changed), ends, vdl), grant)
