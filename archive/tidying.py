"""Carries out what retention.py and joining.py decide. It may be killed at any point, and may run twice at once."""

from typing import Final

from archive.joining import join, runs_to_join
from archive.retention import unused
from archive.store import Archive

_DELETES_AT_ONCE: Final = 1000


async def join_old_pieces(archive: Archive, identity: str, before_us: int) -> int:
    """Returns how many small pieces were replaced."""
    index, count = await archive.own_index(identity), 0
    sizes = await archive.objects.sizes("log")
    for span in index.spans:
        for run in runs_to_join(span, sizes, before_us):
            if not await join(archive, index, span, run):
                break
            count += len(run) - 1
    return count


async def delete_unused(archive: Archive, identity: str) -> int:
    """Returns the bytes freed. Deletes nothing if a base cannot be read, since its layers are then unknown."""
    index = await archive.own_index(identity)
    sizes = await archive.objects.sizes()
    parts: set[str] = set()
    if unused(index, parts, sizes):
        for entry in index.bases:
            base = await archive.base(entry)
            parts.update(part for layers in base.layers for layer in layers for part in layer.parts)
    names = unused(index, parts, sizes)
    for at in range(0, len(names), _DELETES_AT_ONCE):
        await archive.objects.delete(names[at : at + _DELETES_AT_ONCE])
    return sum(sizes[name] for name in names)
