"""Merges old, small log chunks into a few large ones, so that a restore needs few requests.

A merged chunk has its own name, and never spans a base backup. It takes effect once the index refers to it.
From then on the small chunks are unused.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Final

from backup.chunks import LogChunk, decode_chunk, encode_chunk
from backup.contents import BackupIndex, Span
from backup.store import BackupStore
from volume.errors import ObjectExists
from volume.ids import Lsn
from volume.limits import MIB

_MERGED_BYTES_MAX: Final = 16 * MIB
_CHUNKS_MIN: Final = 128
"""Each merged chunk is an entry of the index, which is read and written whole. This allows 7 for each hour."""

_AT_ONCE: Final = 8


def runs_to_merge(bases: Sequence[Lsn], sizes: Mapping[Lsn, int]) -> Iterator[list[Lsn]]:
    """Yield the runs of log chunks between these base backups. `sizes` has the chunks by their starts.

    A run is a list of its chunks' start LSNs, followed by its end.
    """
    starts = sorted(sizes)
    for low, high in pairwise(bases):
        run: list[Lsn] = []
        total = 0
        for start in (*starts[bisect_left(starts, low) : bisect_left(starts, high)], high):
            size = sizes.get(start, 0)
            if start == high or total + size > _MERGED_BYTES_MAX:
                if len(run) >= _CHUNKS_MIN:
                    yield [*run, start]
                run, total = [], 0
            run.append(start)
            total += size


def with_merged(number: int, after: Lsn, up_to: Lsn, index: BackupIndex) -> BackupIndex:
    """Add a merged range to the index, unless another uploader has merged or dropped a part of it."""
    span = index.span(number)
    if span is None or after < span.bases[0].lsn or span.joined_from(after):
        return index
    return index.with_span(replace(span, joined=(*span.joined, (after, up_to))))


async def merge(archive: BackupStore, index: BackupIndex, span: Span, run: list[Lsn]) -> bool:
    """Store the run as one log chunk, and then add it to the index. Raises ObjectMissing or ArchiveDamaged.

    Returns False if the small chunks must be kept: the listing was incomplete, or another object has the
    merged chunk's name.
    """
    names = [span.chunk_name(start) for start in run[:-1]]
    found: list[bytes] = []
    chunks: list[LogChunk] = []
    for at in range(0, len(names), _AT_ONCE):
        found += await asyncio.gather(*map(archive.objects.get, names[at : at + _AT_ONCE]))
        chunks += map(decode_chunk, names[at:], found[at:])
    if [chunk.head.end.lsn for chunk in chunks] != run[1:]:
        return False
    frames: list[list[bytes]] = [[] for _ in range(max(len(chunk.head.sections) for chunk in chunks))]
    for chunk, data in zip(chunks, found, strict=True):
        for group, section in chunk.sections.items():
            frames[group].append(section.checked(data[section.offset : section.offset + section.size]))
    commit_lsn = max(chunk.head.commit_lsn for chunk in chunks)
    data = encode_chunk(run[0], chunks[-1].head.end, commit_lsn, [b"".join(each) for each in frames])
    name = span.joined_name(run[0], run[-1])
    try:
        await archive.create(name, data)
    except ObjectExists:
        if await archive.objects.get(name) != data:
            return False
    await archive.change(index.identity, partial(with_merged, span.number, run[0], run[-1]))
    return True
