"""What a store promises, whichever one it is. It knows keys, bytes and one revision, and none of the rules."""

from asyncio import Future
from collections.abc import Mapping
from typing import Protocol


class Conflict(Exception):
    """Nothing was written: the store has changed meanwhile, or another control plane leads."""


class Store(Protocol):
    async def read(self) -> tuple[dict[str, bytes], int]:
        """All keys with their values, and the revision."""

    async def write(self, changed: Mapping[str, bytes | None], after: int) -> int:
        """Write all of it durably, or nothing; None removes a key. Returns the new revision.

        Raises Conflict if something was written since revision `after`. After any other error, read to see what holds.
        """

    async def until_changed(self, known: int) -> None:
        """Wait until something has been written since that revision."""

    async def lead(self, name: str, ttl_s: int) -> Future[None]:
        """Wait until this control plane leads. The result is done when it may not lead any more."""

    def leads(self) -> bool:
        """May this control plane act and answer at this moment?"""

    async def close(self) -> None: ...
