"""FUSE requests for the tests that take the place of the kernel."""

import struct

from db_instance.mount.protocol import HEADER_BYTES


def fuse_request(operation: int, unique: int, ino: int, body: bytes = b"") -> bytes:
    """Encode a request as the kernel sends it."""
    return struct.pack("<IIQQ16x", HEADER_BYTES + len(body), operation, unique, ino) + body
