"""Keeps statements within a server's `max_allowed_packet`. A session cannot raise it, and a larger one disconnects."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from cluster.errors import CommandFailed

_ROWS_BYTES_MAX: Final = 1 << 20


class PacketLimit:
    """The limit of the server that answers `query`."""

    def __init__(self, query: Callable[[str], Sequence[Any]]) -> None:
        self._bytes: Final[int] = query("SELECT @@max_allowed_packet")[0][0]
        self.rows_bytes: Final = min(_ROWS_BYTES_MAX, self._bytes // 2)
        """Rows are joined into one INSERT up to this size."""

    def check(self, insert: bytes) -> None:
        if len(insert) + 1 >= self._bytes:  # the packet begins with the command's code
            raise CommandFailed("a row is too large to write: raise the server's max_allowed_packet")
