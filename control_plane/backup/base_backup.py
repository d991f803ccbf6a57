"""Uploads a base backup: for each group, the missing layers from one node, and then their list."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

from backup.contents import PART_BYTES, BackupIndex, BackupLayer, BaseBackup, BaseBackupEntry, LogPosition
from backup.envelope import wrap
from backup.store import BackupStore
from control_plane.backup.nodes import BackupNodes, SourceSegment, chunks_of
from runtime.clock import Clock
from runtime.loops import for_each
from volume.errors import CorruptPage, LsnCollected, ObjectExists, StoreUnavailable, VolumeError
from volume.ids import GroupId, VolumeId
from volume.page import checksum, extend_checksum

T = TypeVar("T")

_GROUPS_AT_ONCE: Final = 4
"""Groups with few changes mostly wait for requests. Each may hold a part of a layer in memory."""


@dataclass(slots=True)
class BaseProgress:
    """The progress of a base backup, in bytes."""

    bytes_total: int = 0
    bytes_done: int = 0


@dataclass(slots=True)
class _ReusableLayers:
    """The uploaded layers that a new base backup may reuse.

    These are the layers of base backups in the index, and those of the current generation. Pruning may delete
    all others at any time.
    """

    generation: int
    named: dict[str, BackupLayer] = field(default_factory=dict)
    parts: set[str] = field(default_factory=set)

    def add(self, base: BaseBackup) -> None:
        for layer in (each for layers in base.layers for each in layers):
            self.named.setdefault(layer.identity, layer)
            self.parts.update(layer.parts)

    def placed(self, layer: BackupLayer) -> BackupLayer:
        known = self.named.get(layer.identity)
        return replace(layer, generation=known.generation if known else self.generation)


class BaseCopier:
    """The uploader of the base backups of one backup location."""

    def __init__(self, archive: BackupStore, nodes: BackupNodes, clock: Clock, bytes_per_s: int) -> None:
        self._archive = archive
        self._nodes = nodes
        self._clock = clock
        self._bytes_per_s = bytes_per_s
        self._paced_until_s = -math.inf
        """When the bytes that all groups have copied so far are within the rate limit."""
        self._failures: dict[tuple[GroupId, str], int] = {}
        """By group and node: how often a copy from there has failed since the last base backup."""
        self.progress = BaseProgress()
        self.written_bytes = 0

    async def copy(self, volume: VolumeId, mark: LogPosition, index: BackupIndex) -> BaseBackupEntry:
        """Upload the volume as of a commit. The caller adds the result to the index. Raises LsnCollected."""
        span = next((each for each in reversed(index.spans) if each.bases), None)
        last = await self._archive.base(span.bases[-1]) if span else BaseBackup(mark, ())
        continues = span is not None and span.volume == volume and span == index.spans[-1]
        reusable = _ReusableLayers(index.generation)
        reusable.add(last)
        if not continues:  # a fork has the layers of its source at that time
            for entry in sorted(index.bases, key=lambda each: abs(each.time_us - mark.time_us))[:2]:
                reusable.add(await self._archive.base(entry))
        if not continues or self.progress.bytes_done:  # an interrupted copy may have left layers
            async for page in self._archive.objects.listing(f"layers/{index.generation}"):
                reusable.parts.update(page)
        groups = [GroupId(group) for group in range(len(mark.ends))]
        chosen = {group: (node, last.layers[group]) for group, node in zip(groups, last.nodes, strict=False)}
        changed = []
        for group in groups:
            node, _ = chosen.setdefault(group, ("", ()))
            if not mark.end_of(group):
                chosen[group] = node, ()
            elif not continues or last.mark.end_of(group) != mark.end_of(group):
                changed.append(group)
        chosen |= await self._copy_groups(volume, {it: chosen[it][0] for it in changed}, mark, reusable)
        nodes, layers = zip(*(chosen[group] for group in groups), strict=True)
        return await self._finish(volume, BaseBackup(mark, layers, nodes), index.generation)

    async def _copy_groups(
        self, volume: VolumeId, usual: dict[GroupId, str], mark: LogPosition, reusable: _ReusableLayers
    ) -> dict[GroupId, tuple[str, tuple[BackupLayer, ...]]]:
        """Upload these groups, from their usual nodes if possible. Return the node and the layers of each."""
        found = await self._nodes.source_segments(volume, list(usual))
        sources = await _for_each(usual, lambda group: self._choose(found[group], usual[group], mark))
        self.progress = BaseProgress(sum(size for _, size in sources.values()))
        layers = await _for_each(usual, lambda group: self._copy_group(sources[group][0], mark, reusable))
        return {group: (sources[group][0].node, layers[group]) for group in usual}

    async def _finish(self, volume: VolumeId, base: BaseBackup, generation: int) -> BaseBackupEntry:
        data = wrap(base)
        name = f"bases/{generation}/{volume}-{base.mark.lsn:016x}-{checksum(data):08x}"
        with suppress(ObjectExists):
            await self._put(name, data)
        self.progress = BaseProgress()
        self._failures.clear()
        return BaseBackupEntry(name, base.mark.lsn, base.mark.time_us)

    async def _choose(
        self, source_segments: list[SourceSegment], usual: str, mark: LogPosition
    ) -> tuple[SourceSegment, int]:
        """Choose a source node, and return it with the size of its layers.

        Each node has different layers, so a change of node copies the whole group again.
        """

        def rank(each: SourceSegment) -> tuple[int, bool]:
            return self._failures.get((each.group, each.node), 0) // 3, each.node != usual

        errors: list[VolumeError] = []
        for each in sorted(reversed(source_segments), key=rank):  # the first nodes supply the log
            try:
                listed = await self._nodes.layers_at(each, mark)
                return each, sum(layer.size_bytes for layer in listed.values())
            except LsnCollected as error:
                errors.append(error)
            except VolumeError:
                self._note_failure(each)
                raise
        raise errors[0]

    def _note_failure(self, source_segment: SourceSegment) -> None:
        key = source_segment.group, source_segment.node
        self._failures[key] = self._failures.get(key, 0) + 1

    async def _copy_group(
        self, source_segment: SourceSegment, mark: LogPosition, reusable: _ReusableLayers
    ) -> tuple[BackupLayer, ...]:
        stream = self._nodes.open_files(source_segment)
        try:
            # The layers are listed again, because a node keeps listed files only for minutes.
            listed = await self._nodes.layers_at(source_segment, mark)
            files = {file: reusable.placed(layer) for file, layer in listed.items()}
            for file, layer in files.items():
                if reusable.parts.issuperset(layer.parts):
                    self.progress.bytes_done += layer.size_bytes
                else:
                    await self._copy_layer(layer, chunks_of(stream, source_segment, file, layer.size_bytes))
        except VolumeError as error:
            if not isinstance(error, StoreUnavailable):
                self._note_failure(source_segment)
            raise
        finally:
            stream.cancel()
        return tuple(files.values())

    async def _copy_layer(self, layer: BackupLayer, chunks: AsyncIterator[bytes]) -> None:
        """Upload a layer.

        The last part is written only if the file's checksum matches, so a complete layer is intact.
        """
        names, waiting, crc = layer.parts, bytearray(), 0
        differing: dict[str, bytes] = {}
        began_s = self._clock.monotonic()
        async for chunk in chunks:
            crc = extend_checksum(crc, chunk)
            waiting += chunk
            self.progress.bytes_done += len(chunk)
            while len(waiting) >= PART_BYTES and len(names) > 1:
                name, part = names.pop(0), bytes(waiting[:PART_BYTES])
                del waiting[:PART_BYTES]
                try:
                    await self._put(name, part)
                except ObjectExists:
                    if await self._archive.objects.get(name) != part:
                        differing[name] = part  # this attempt or an earlier one has read a corrupt file
            self._paced_until_s = max(self._paced_until_s, began_s) + len(chunk) / self._bytes_per_s
            await self._clock.sleep(max(0, self._paced_until_s - self._clock.monotonic()))
            began_s = self._clock.monotonic()
        if crc != layer.crc:
            raise CorruptPage(
                f"cannot copy {layer.name}: the storage node's file is corrupt; repair it with `sixfold nodes scrub`"
            )
        for name, part in differing.items():
            await self._archive.objects.put(name, part, replace=True)
        with suppress(ObjectExists):
            await self._put(names[0], bytes(waiting))

    async def _put(self, name: str, data: bytes) -> None:
        await self._archive.create(name, data)
        self.written_bytes += len(data)


async def _for_each(groups: Collection[GroupId], work: Callable[[GroupId], Awaitable[T]]) -> dict[GroupId, T]:
    """Run the work for a few groups at a time. The first error cancels the others."""
    results: dict[GroupId, T] = {}

    async def collect(group: GroupId) -> None:
        results[group] = await work(group)

    await for_each(groups, collect, _GROUPS_AT_ONCE)
    return results
