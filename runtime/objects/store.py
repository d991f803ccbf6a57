"""What every object store offers. opening.py opens one; the simulation has a store of its own.

Names are relative to the store's URL, with "/" between their parts. An object appears whole or not at all. Every method
has a deadline and raises StoreUnavailable. After that error, a write may still have happened.
"""

from collections.abc import Sequence
from typing import Protocol


class ObjectStore(Protocol):
    url: str
    """Without secrets."""

    async def put(self, name: str, data: bytes, *, replace: bool = False) -> None:
        """Store an object durably. Without `replace`, raises ObjectExists if the name is taken.

        S3 gives the same error (409) for a conflict with a concurrent request, even if neither one stores the object.
        A caller that relies on the object must confirm that it exists, as `BackupStore.create` does.
        """
        ...

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        """The object, or a range that begins within it. Fewer bytes at its end. Raises ObjectMissing."""
        ...

    async def sizes(self, folder: str = "") -> dict[str, int]:
        """The full names and the sizes of all objects below the folder."""
        ...

    async def delete(self, names: Sequence[str]) -> None:
        """Delete those of the objects that exist."""
        ...
