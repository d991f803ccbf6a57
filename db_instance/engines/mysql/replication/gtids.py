"""GTID sets in MySQL's text format: `UUID:1-5:7,UUID:tag:1`. Pure."""

import re
import struct
from typing import Final
from uuid import UUID

from db_instance.engines.engine import EngineError

NONE: Final = "none"
"""The text of the empty set, since an empty position means an unknown one."""

_THROUGH_GTIDS: Final = 4

_OF_SERVER: Final = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(:(\d{1,19}(-\d{1,19})?|[a-z_]\w{0,31}))+"
)


def text_of(executed: str) -> str:
    """Normalise a set as the server prints it, with line breaks."""
    return "".join(executed.split()) or NONE


def without(gtids: str, uuid: str) -> str:
    """Return the set without the transactions of one server."""
    return text_of(",".join(each for each in gtids.split(",") if not each.startswith(uuid)))


def count(gtids: str) -> int:
    return sum(last - first + 1 for _, first, last in ranges(gtids))


def is_within(gtids: str, others: str) -> bool:
    """Return True if `gtids` is a subset of `others`. Raises EngineError if a text is not a GTID set.

    MySQL merges adjacent ranges, so each range must lie within a single one.
    """
    wider = ranges(others)
    return all(
        any(source == other and low <= first and last <= high for other, low, high in wider)
        for source, first, last in ranges(gtids)
    )


def ranges(gtids: str) -> list[tuple[str, int, int]]:
    """Return the source, with its tag if it has one, and the first and last number of each range."""
    found = []
    for part in gtids.split(",") if gtids != NONE else ():
        if not _OF_SERVER.fullmatch(part):
            raise EngineError(f"{part!r} is not a MySQL GTID set")
        uuid, *words = part.split(":")
        source = uuid
        for word in words:
            if word[0].isdigit():
                first, _, last = word.partition("-")
                found.append((source, int(first), int(last or first)))
            else:
                source = f"{uuid}:{word}"
    return found


def dump_request(server_id: int, executed: str) -> bytes:
    """Return the argument of COM_BINLOG_DUMP_GTID that asks for all transactions but these."""
    sources: dict[str, list[bytes]] = {}
    for source, first, last in ranges(executed):
        if ":" not in source:  # a tag
            sources.setdefault(source, []).append(struct.pack("<QQ", first, last + 1))
    encoded = struct.pack("<Q", len(sources)) + b"".join(
        UUID(source).bytes + struct.pack("<Q", len(each)) + b"".join(each) for source, each in sources.items()
    )
    return struct.pack("<HIIQI", _THROUGH_GTIDS, server_id, 0, 4, len(encoded)) + encoded
