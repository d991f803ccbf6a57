"""Decides what pruning removes from the index, and which objects are then unused. Pure.

An object that is unused by one index is unused by every later one: a new base backup refers only to layers of
its own generation or of base backups in the index, and the start of the log only moves forward. So deleting
is safe at any later time, in any order, and concurrently with other uploaders. A listing only offers
candidates: an object that it omits is kept until the next run.
"""

import re
from collections.abc import Iterable, Set
from dataclasses import replace
from itertools import pairwise
from typing import Final

from backup.contents import BackupIndex, Span
from volume.commit_stamps import wall_us
from volume.ids import Lsn

_DENSE_STEPS: Final = 6
"""All base backups of this many steps are kept, because one close to the target time makes a restore fast."""

_OF_BASE: Final = re.compile(r"bases/(\d+)/\d+-[0-9a-f-]+|layers/(\d+)/[a-z]+-[0-9a-f-]+\.\d+")
_COMPLETION: Final = re.compile(r"complete/(\d+)")
_CHUNK: Final = re.compile(r"(?:log/(\d+)|joined/(\d+)-[0-9a-f]+)/([0-9a-f]{16})")


def trimmed(
    index: BackupIndex, now_s: float, keep_s: float, step_s: float, skipped_s: float = 0.0
) -> BackupIndex:
    """Return the index with only what the last `keep_s` seconds need.

    The newest restorable state is kept, however old it is. Of older base backups, one in each `step_s` is
    kept, and the log leads from it to every later point in time. `skipped_s` is time that may not have
    passed, because the clock has jumped over it.
    """
    since_us = int(1e6 * (now_s - skipped_s - keep_s))
    spans = index.spans
    while any(later.bases for later in spans[1:]) and spans[1].since_us < since_us:
        spans = spans[1:]
    spans = tuple(_thinned(_from(span, since_us, now_s), now_s, step_s) for span in spans)
    new = replace(without_expired_locks(index, now_s - skipped_s), spans=spans)
    return new if new.bases == index.bases else replace(new, generation=index.generation + 1)


def without_expired_locks(index: BackupIndex, now_s: float) -> BackupIndex:
    return replace(
        index, locks=tuple((holder, until_s) for holder, until_s in index.locks if until_s > now_s)
    )


def _from(span: Span, since_us: int, now_s: float) -> Span:
    """Drop the base backups before the last one at or before `since_us`.

    A base backup is no older than those before it, whatever its clock showed. But one from the future proves
    nothing.
    """
    first = 0
    for at, time_us in enumerate(wall_us(base.time_us) for base in span.bases):
        if time_us <= since_us:
            first = at
        elif time_us <= 1e6 * now_s:
            break
    bases = span.bases[first:]
    return replace(span, bases=bases, joined=tuple(each for each in span.joined if each[0] >= bases[0].lsn))


def _thinned(span: Span, now_s: float, step_s: float) -> Span:
    dense_from_us, step_us = 1e6 * (now_s - _DENSE_STEPS * step_s), 1e6 * step_s
    later = (
        base
        for before, base in pairwise(span.bases)
        if base.time_us // step_us != before.time_us // step_us
        or wall_us(base.time_us) > dense_from_us
        or base == span.bases[-1]
    )
    return replace(span, bases=(*span.bases[:1], *later))


def unused(index: BackupIndex, needed: Set[str], listed: Iterable[str]) -> list[str]:
    """Return the listed objects that may be deleted. `needed` has the indexed base backups and their layers' parts."""
    if index.locks:
        return []
    return sorted(name for name in listed if name not in needed and is_obsolete(index, name))


def is_obsolete(index: BackupIndex, name: str) -> bool:
    """Is the object obsolete, unless a base backup in the index needs it?

    False for one that an uploader may be about to index, or that is not ours.
    """
    if found := _OF_BASE.fullmatch(name):
        return int(found[1] or found[2]) < index.generation
    if (found := _COMPLETION.fullmatch(name)) and index.spans:
        return int(found[1]) < index.spans[0].number
    if not (found := _CHUNK.fullmatch(name)) or not index.spans:
        return False
    number, after = int(found[1] or found[2]), Lsn(int(found[3], 16))
    if (span := index.span(number)) is None:
        return number < index.spans[0].number
    if span.bases and after < span.bases[0].lsn:
        return True
    return any(low <= after and name != span.chunk_name(low) for low, _ in span.joined_from(after))
