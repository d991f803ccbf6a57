"""The object store interface. opening.py opens a real store, and the simulation has its own.

Names are relative to the store's URL, with "/" as the separator. Objects are written atomically. Every method has a
timeout, and may raise StoreUnavailable. A write that raises this error may still have succeeded.
"""

from collections.abc import AsyncGenerator, Sequence
from typing import Final, Protocol

PAGE_NAMES: Final = 1000
"""The most names in one page of a listing."""


class ObjectStore(Protocol):
    """A store of named objects, such as an S3 bucket or a directory."""

    url: str
    """The store's location, which contains no secrets."""

    async def put(self, name: str, data: bytes, *, replace: bool = False) -> None:
        """Store an object durably. Without `replace`, raises ObjectExists if the name is taken.

        S3 gives the same error (409) for a conflict with a concurrent request, even if neither one stores the object.
        A caller that relies on the object must confirm that it exists, as `BackupStore.create` does.
        """

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        """Read the object, or a range that begins within it and is clipped at its end. Raises ObjectMissing."""

    def listing(self, folder: str = "", after: str = "") -> AsyncGenerator[dict[str, int], None]:
        """Yield the full names and the sizes of the objects below the directory `folder`, in pages.

        The names ascend, and begin above `after`. A page is requested only when the caller asks for it.
        """

    async def delete(self, names: Sequence[str]) -> None:
        """Delete the objects, ignoring those that do not exist."""
