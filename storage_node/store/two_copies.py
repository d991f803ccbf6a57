"""The layout of a file on which many segments depend: two equal copies, each a line of JSON and one with its crc32c. Pure."""

import json
from typing import Any

from volume.page import checksum


def encode_twice(fields: dict[str, Any]) -> bytes:
    line = json.dumps(fields).encode()
    return 2 * (b"%s\n%08x\n" % (line, checksum(line)))


def decode_either(data: bytes) -> dict[str, Any] | None:
    """Return the fields of an intact copy, or None if both are damaged."""
    copies = (half.partition(b"\n") for half in (data[: len(data) // 2], data[len(data) // 2 :]))
    return next((json.loads(line) for line, _, rest in copies if rest == b"%08x\n" % checksum(line)), None)
