"""Reads and verifies a backup's objects, and updates its index.

Every method may raise StoreUnavailable, ArchiveDamaged or UnknownFormat. A listing is only a hint: each index
and each log chunk determines the name of the next one.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from typing import Final

from backup.chunks import LogChunk, Section, decode_chunk
from backup.contents import (
    PART_BYTES,
    BackupIndex,
    BackupLayer,
    BaseBackup,
    BaseBackupEntry,
    Completion,
    Span,
    index_name,
)
from backup.envelope import INDEX_FORMAT, unwrap, wrap, wrapped_size
from runtime.objects.store import ObjectStore
from volume.errors import (
    ArchiveDamaged,
    InvalidRequest,
    NotRestorable,
    ObjectExists,
    ObjectMissing,
    StoreUnavailable,
    VolumeBusy,
)
from volume.ids import Lsn, PageNumber

_HEAD_BYTES: Final = 4096
"""Most headers of log chunks are shorter than this."""

_INDEXES_KEPT: Final = 16
"""Older indexes are dropped in order.

A very slow uploader may write a dropped one again, so a new index is valid only while its predecessor exists.
"""

_OUTDATED: Final = b"outdated"
"""The tombstone of the first index, so that an incomplete listing cannot make the location look empty."""

_NUMBER: Final = re.compile("[0-9a-f]{16}")
_TRIES: Final = 8
_RECORDS_AT_ONCE: Final = 4096


class BackupStore:
    """The client of one backup location."""

    def __init__(self, objects: ObjectStore) -> None:
        self.objects: Final = objects
        self.url: Final = objects.url

    async def index(self) -> BackupIndex:
        """The newest index. Raises NotRestorable if there is none."""
        listed = max([number async for page in self._numbers("index") for number in page], default=1)
        number, data = max(0, listed - 2), None
        with suppress(ObjectMissing):
            while True:
                data = await self.objects.get(index_name(number + 1))
                number += 1
        if data is None and listed == 1:
            raise NotRestorable(f"there is no backup at {self.url}")
        if data is None or number < listed or (number <= 2 and not await self._has_index(1)):
            raise StoreUnavailable(f"read {self.url}: an index is missing, or the store has not listed it")
        return replace(unwrap(BackupIndex, data, f"{self.url}/{index_name(number)}"), number=number)

    async def is_newest(self, index: BackupIndex) -> bool:
        return not await self._has_index(index.number + 1) and await self._has_index(index.number)

    async def _has_index(self, number: int) -> bool:
        try:
            return await self.objects.get(index_name(number), 0, len(_OUTDATED)) != _OUTDATED
        except ObjectMissing:
            return False

    async def exists(self, name: str) -> bool:
        """Check for the object itself, because a listing may omit it."""
        try:
            await self.objects.get(name, 0, 1)
        except ObjectMissing:
            return False
        return True

    async def create(self, name: str, data: bytes) -> None:
        """Write an object unless its name is taken. Raises ObjectExists only if the object is confirmed to exist."""
        try:
            await self.objects.put(name, data)
        except ObjectExists:
            if await self.exists(name):
                raise
            raise StoreUnavailable(
                f"write {name} in {self.url}: the store reports a conflict and has stored nothing; try again"
            ) from None

    async def _drop_index(self, number: int) -> None:
        if number == 1:
            await self.objects.put(index_name(number), _OUTDATED, replace=True)
        elif number > 1:
            await self.objects.delete([index_name(number)])

    async def claim(self, identity: str, cluster: str) -> BackupIndex:
        """Start a backup in an empty location, or find our own there. Raises InvalidRequest."""
        with suppress(NotRestorable):
            return await self.own_index(identity)
        async for page in self.objects.listing():
            if any(page.values()):
                raise InvalidRequest(
                    f"{self.url} is not empty, and is not a complete backup: choose an empty location"
                )
        try:
            for _ in range(2):  # the store must refuse the second write
                await self.create(index_name(1), wrap(BackupIndex(identity, cluster), INDEX_FORMAT))
        except ObjectExists:
            return await self.own_index(identity)
        await self.objects.delete([index_name(1)])
        raise InvalidRequest(
            f"{self.url} overwrites objects; a backup needs an object store that supports If-None-Match"
        )

    async def own_index(self, identity: str) -> BackupIndex:
        """Return the newest index. Raises InvalidRequest if the backup is another cluster's."""
        index = await self.index()
        if index.identity != identity:
            raise InvalidRequest(
                f"{self.url} contains the backup of another cluster: choose an empty location"
            )
        return index

    async def change(self, identity: str, rule: Callable[[BackupIndex], BackupIndex]) -> BackupIndex:
        """Apply a rule to the newest index by compare-and-swap, and retry if another writer wins."""
        for _ in range(_TRIES):
            old = await self.own_index(identity)
            if (new := rule(old)) == old:
                return old
            new = replace(new, number=old.number + 1)
            await self._drop_index(new.number - _INDEXES_KEPT)
            with suppress(ObjectExists):  # the next attempt reads what is really stored
                await self.objects.put(index_name(new.number), wrap(new, INDEX_FORMAT))
                if await self._has_index(old.number):
                    return new
                await self._drop_index(new.number)
        raise VolumeBusy(f"cannot update the index of {self.url}: other processes keep changing it")

    async def base(self, entry: BaseBackupEntry) -> BaseBackup:
        return unwrap(BaseBackup, await self._needed(entry.name), f"{self.url}/{entry.name}")

    async def completion(self, span: Span) -> Completion | None:
        """Read until when the span is complete. Without that record, it is known to be up to its last commit."""
        with suppress(ObjectMissing, ArchiveDamaged):
            return unwrap(Completion, await self.objects.get(span.completion_name), span.completion_name)
        return None

    async def small_chunks(self, span: Span, lsn: Lsn) -> AsyncGenerator[dict[Lsn, int], None]:
        """List the span's log chunks that are not merged ones, from this LSN on: their sizes by their starts."""
        async for page in self._numbers(span.folder, lsn):
            yield {Lsn(start): size for start, size in page.items()}

    async def chunk(self, span: Span, after: Lsn) -> LogChunk | None:
        """Read the header of the log chunk that starts after this LSN; None if there is none."""
        name = span.chunk_name(after)
        try:
            data = await self.objects.get(name, 0, _HEAD_BYTES)
        except ObjectMissing:
            return None
        if (size := wrapped_size(data, name)) > len(data):
            data = await self._needed(name, 0, size)
        return decode_chunk(name, data)

    async def records(self, section: Section) -> list[tuple[PageNumber, bytes]]:
        """Each record's page and bytes, ascending by LSN."""
        return [record async for batch in self.record_batches(section) for record in batch]

    async def record_batches(self, section: Section) -> AsyncIterator[list[tuple[PageNumber, bytes]]]:
        """Like `records`. Other tasks run between the batches."""
        records = section.records(await self._needed(section.name, section.offset, section.size))
        while batch := list(islice(records, _RECORDS_AT_ONCE)):
            yield batch
            if len(batch) == _RECORDS_AT_ONCE:
                await asyncio.sleep(0)

    async def layer_bytes(self, layer: BackupLayer, offset: int, size: int) -> bytes:
        """Read a range of a layer file; fewer bytes at its end.

        The caller verifies the file's own checksums.
        """
        found, end = [], min(offset + size, layer.size_bytes)
        while offset < end:
            number, within = divmod(offset, PART_BYTES)
            wanted = min(end - offset, PART_BYTES - within)
            found.append(await self._needed(layer.parts[number], within, wanted))
            if len(found[-1]) != wanted:
                raise ArchiveDamaged(
                    f"the backup at {self.url} is damaged: {layer.parts[number]} is truncated"
                )
            offset += wanted
        return b"".join(found)

    async def _needed(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        try:
            return await self.objects.get(name, offset, size)
        except ObjectMissing:
            raise ArchiveDamaged(f"the backup at {self.url} is damaged: {name} is missing") from None

    async def _numbers(self, folder: str, first: int = 0) -> AsyncIterator[dict[int, int]]:
        """List the objects that are named by a number, from `first` on: their sizes by their numbers."""
        async for page in self.objects.listing(folder, f"{folder}/{first - 1:016x}" if first else ""):
            sizes = ((name.removeprefix(f"{folder}/"), size) for name, size in page.items())
            yield {int(name, 16): size for name, size in sizes if _NUMBER.fullmatch(name)}
