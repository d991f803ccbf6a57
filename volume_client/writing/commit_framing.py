"""Encodes the pages of a commit as frames: with native/instance/framing.c, or else with the Python fallback in redo.py and frames.py.

The C module calls lz4 inside the Python package of that name, so both produce the same bytes.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from native import Capability, core, has
from volume import frame
from volume.ids import GroupId, Lsn, PageNumber
from volume_client.versions import Version
from volume_client.writing.durable_frontier import SentCommit
from volume_client.writing.frames import Frame, Framer, Position
from volume_client.writing.redo import Redo


class FramingGrant(NamedTuple):
    """The argument of native/instance/framing.c. Redo and Framer describe the fields."""

    pages: dict[PageNumber, bytes]
    versions: list[Version | None]
    next_stamp: Callable[[], bytes]
    chain_of: Callable[[GroupId], tuple[Lsn, int]]
    position: Position
    vdl: Lsn
    body_bytes_max: int
    whole_one_in: int
    large_change_bytes: int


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
        redo.versions_of(pages),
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
    return FramedCommit(changed, framer.on_framed(len(changed), frames, vdl), frames)
