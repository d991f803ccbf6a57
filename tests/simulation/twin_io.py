"""What the twins of the fast paths (append_twin.py, commit_twin.py) share, as the C loops share native/sockets/fast_path.c."""

from collections.abc import Callable, Sequence
from typing import Final, Protocol

VARINT: Final = rb"([\x00-\x7f]|[\x80-\xff]{1,8}[\x01-\x7f]|[\x80-\xff]{9}\x01)"
"""Matches a protobuf number of at most 64 bits that is not padded with zeros."""


def number_of(varint: bytes | None) -> int:
    """An absent field is 0."""
    return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(varint or b""))


class Channel(Protocol):
    """A lent stream."""

    def receive(self, accept: Callable[[bytes], bool]) -> bool:
        """Deliver the messages that have arrived. Returns False if the stream has ended, or has data left."""

    def send(self, messages: Sequence[bytes]) -> bool:
        """Returns False unless the stream has accepted all messages at once."""
