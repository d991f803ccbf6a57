"""The interface of a metadata store. A store knows keys, bytes and one revision, but none of the rules."""

from collections.abc import Mapping
from typing import Protocol


class Conflict(Exception):
    """A write was rejected, because the store has changed in the meantime or another control plane leads."""


class Store(Protocol):
    """A key-value store with atomic conditional writes, which only the leader may use."""

    async def read(self) -> tuple[dict[str, bytes], int]:
        """All keys with their values, and the revision."""

    async def write(self, changed: Mapping[str, bytes | None], after: int) -> int:
        """Write all changes atomically and durably; None removes a key. Returns the new revision.

        Raises Conflict if something was written since revision `after`. After any other error the outcome is
        unknown, and the caller must read again.
        """

    def leads(self) -> bool:
        """May this control plane act and respond as the leader right now?"""

    async def close(self) -> None: ...
