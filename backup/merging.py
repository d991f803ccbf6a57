"""Merges old, small log chunks into a few large ones, so that a restore needs few requests.

A merged chunk has its own name, and never spans a base backup. It takes effect once the index refers to it.
From then on the small chunks are unused.
"""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Final

from backup.chunks import decode_chunk, encode_chunk
from backup.contents import BackupIndex, Span
from backup.store import BackupStore
from volume.errors import ObjectExists
from volume.ids import LSN_ZERO, Lsn
from volume.limits import MIB

_MERGED_BYTES_MAX: Final = 16 * MIB
_CHUNKS_MIN: Final = 8
"""Fewer log chunks are not worth another upload."""

_AT_ONCE: Final = 8


def runs_to_merge(span: Span, sizes: Mapping[str, int], before_us: int) -> Iterator[list[Lsn]]:
    """Yield runs of listed log chunks between two base backups from before that time.

    A run is a list of its chunks' start LSNs, followed by its end.
    """
    names = (name.removeprefix(f"{span.folder}/") for name in sizes if name.startswith(f"{span.folder}/"))
    starts = sorted(Lsn(int(name, 16)) for name in names if not name.strip("0123456789abcdef") and name)
    done = span.joined[-1][1] if span.joined else LSN_ZERO
    for low, high in pairwise(base.lsn for base in span.bases if base.time_us <= before_us):
        run: list[Lsn] = []
        total = 0
        for start in (*(each for each in starts if max(low, done) <= each < high), high):
            size = sizes.get(span.chunk_name(start), 0)
            if start == high or total + size > _MERGED_BYTES_MAX:
                if len(run) >= _CHUNKS_MIN:
                    yield [*run, start]
                run, total = [], 0
            run.append(start)
            total += size


def with_merged(number: int, after: Lsn, up_to: Lsn, index: BackupIndex) -> BackupIndex:
    """Add a merged range to the index, unless another uploader has merged or dropped a part of it."""
    span = index.span(number)
    if span is None or after < span.bases[0].lsn or any(after < end for _, end in span.joined):
        return index
    return index.with_span(replace(span, joined=(*span.joined, (after, up_to))))


async def merge(archive: BackupStore, index: BackupIndex, span: Span, run: list[Lsn]) -> bool:
    """Store the run as one log chunk, and then add it to the index. Raises ObjectMissing or ArchiveDamaged.

    Returns False if the small chunks must be kept: the listing was incomplete, or another object has the
    merged chunk's name.
    """
    names = [span.chunk_name(start) for start in run[:-1]]
    found: list[bytes] = []
    for at in range(0, len(names), _AT_ONCE):
        found += await asyncio.gather(*map(archive.objects.get, names[at : at + _AT_ONCE]))
    chunks = list(map(decode_chunk, names, found))
    if [chunk.head.end.lsn for chunk in chunks] != run[1:]:
        return False
    frames: list[list[bytes]] = [[] for _ in range(max(len(chunk.head.sections) for chunk in chunks))]
    for chunk, data in zip(chunks, found, strict=True):
        for group, section in chunk.sections.items():
            frames[group].append(section.checked(data[section.offset : section.offset + section.size]))
    commit_lsn = max(chunk.head.commit_lsn for chunk in chunks)
    data = encode_chunk(run[0], chunks[-1].head.end, commit_lsn, [b"".join(each) for each in frames])
    name = replace(span, joined=((run[0], run[-1]),)).chunk_name(run[0])
    try:
        await archive.create(name, data)
    except ObjectExists:
        if await archive.objects.get(name) != data:
            return False
    await archive.change(index.identity, partial(with_merged, span.number, run[0], run[-1]))
    return True
