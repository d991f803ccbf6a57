"""Fetches the chunks of remote layers (layers/remote.py) on demand, and caches the most recent ones in memory."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from backup.store import BackupStore
from runtime.objects.keyring import Keyring
from storage_node.layers.remote import CHUNK_BYTES, Chunk, ChunkId, ChunksMissing
from volume.errors import StoreUnavailable, VolumeBusy, VolumeError
from volume.limits import CALL_TIMEOUT_S, MIB

T = TypeVar("T")

_KEPT_BYTES: Final = 64 * MIB
_AT_ONCE: Final = 16
_WAITING_MAX: Final = 1024
_TIMEOUT_S: Final = CALL_TIMEOUT_S - 1
"""The client receives the error before its own deadline. The fetch continues, for the client's next attempt."""


class BackupReads:
    """A node's on-demand reads from backups. Concurrent reads of the same chunk share one fetch."""

    def __init__(self, keyring: Keyring) -> None:
        self.keyring: Final = keyring
        self._kept = deque[Chunk](maxlen=_KEPT_BYTES // CHUNK_BYTES)
        self._in_flight: dict[ChunkId, asyncio.Task[Chunk | VolumeError]] = {}
        self._concurrency = asyncio.Semaphore(_AT_ONCE)

    def archive(self, url: str) -> BackupStore:
        return BackupStore(self.keyring.open(url))

    async def until_fetched(self, read: Callable[[], Awaitable[T]]) -> T:
        """Retry the read until it has all the chunks that it needs. Raises StoreUnavailable, ArchiveDamaged, VolumeBusy."""
        held: list[Chunk] = []
        deadline = asyncio.get_running_loop().time() + _TIMEOUT_S
        while True:
            try:
                return await read()
            except ChunksMissing as lacking:
                wanted = lacking.chunks
            held += [file.chunks[number] for file, number in wanted if number in file.chunks]
            coming = [self._begin(id) for id in wanted if id.number not in id.file.chunks]
            try:
                async with asyncio.timeout_at(deadline):
                    for task in coming:
                        if isinstance(found := await asyncio.shield(task), VolumeError):
                            raise found
                        held.append(found)
            except TimeoutError:
                raise StoreUnavailable(f"read {wanted[0].file.source.url}: no answer yet") from None

    def _begin(self, id: ChunkId) -> asyncio.Task[Chunk | VolumeError]:
        if id not in self._in_flight:
            if len(self._in_flight) >= _WAITING_MAX:
                raise VolumeBusy(f"read {id.file.source.url}: {_WAITING_MAX} reads wait for it")
            self._in_flight[id] = asyncio.create_task(self._fetch(id))
        return self._in_flight[id]

    async def _fetch(self, id: ChunkId) -> Chunk | VolumeError:
        source = id.file.source
        try:
            async with self._concurrency:
                data = await self.archive(source.url).layer_bytes(
                    source.layer, id.number * CHUNK_BYTES, CHUNK_BYTES
                )
        except VolumeError as error:
            return error
        finally:
            del self._in_flight[id]
        chunk = id.file.chunks[id.number] = Chunk(data)
        self._kept.append(chunk)
        return chunk

    def free_memory(self) -> None:
        self._kept.clear()

    def close(self) -> None:
        for task in self._in_flight.values():
            task.cancel()
