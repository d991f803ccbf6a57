"""Client-side encryption for object stores.

An object is a sequence of encrypted chunks (ciphers.py), under a key that is derived from its name. A range read costs
one request, as it does without encryption. Names and sizes are not hidden.
"""

from collections.abc import AsyncGenerator, Sequence
from typing import Final

from runtime.encryption.ciphers import AEAD_OVERHEAD_BYTES, AeadCipher, Key
from runtime.objects.store import ObjectStore

KEY_OBJECT: Final = "key"
"""The object with the WrappedKey (master_key.py).
It is the only one that is not encrypted this way, and listings omit it."""

_CHUNK_BYTES: Final = 16 * 1024


class EncryptedObjectStore:
    """An `ObjectStore` that encrypts the objects of an underlying store."""

    def __init__(self, objects: ObjectStore, key: Key) -> None:
        self.url = objects.url
        self._objects = objects
        self._key = key

    def _cipher(self, name: str) -> AeadCipher:
        return AeadCipher(self._key.derive(b"object " + name.encode()), _CHUNK_BYTES)

    async def put(self, name: str, data: bytes, *, replace: bool = False) -> None:
        await self._objects.put(name, self._cipher(name).seal_chunks(data), replace=replace)

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        cipher = self._cipher(name)
        start, length = cipher.stored_range(offset, size or 0)
        stored = await self._objects.get(name, start, None if size is None else length)
        return cipher.open_chunks(stored, offset)[offset % _CHUNK_BYTES :][:size]

    async def listing(self, folder: str = "", after: str = "") -> AsyncGenerator[dict[str, int], None]:
        async for page in self._objects.listing(folder, after):
            yield {name: _plain_size(size) for name, size in page.items() if name != KEY_OBJECT}

    async def delete(self, names: Sequence[str]) -> None:
        await self._objects.delete(names)


def _plain_size(stored: int) -> int:
    chunks = -(-stored // (_CHUNK_BYTES + AEAD_OVERHEAD_BYTES))
    return max(0, stored - chunks * AEAD_OVERHEAD_BYTES)
