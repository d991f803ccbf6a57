"""Fetches what a starting MySQL will read, ahead of the server: the pages that its redo log names, and the start of
each undo tablespace. InnoDB asks for each page separately.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import aclosing
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import Prefetch, ReadFile
from db_instance.engines.mysql.files.file_names import page_bytes_of
from db_instance.engines.mysql.files.redo_log import HEADER_BYTES, changed_pages, records_in, replay_start
from runtime.logs import get_logger
from volume.limits import KIB, MIB

events = get_logger("instance")

_PAGES_MAX: Final = 65_536
"""1 GiB, a quarter of the least default local cache. The server reads further pages itself."""

_SCAN_BYTES: Final = MIB
"""How much of the log is searched at a time. The event loop waits meanwhile."""

_SCANNED_BYTES_MIN: Final = 8 * MIB
_REDO_BYTES_PER_PAGE_MAX: Final = 32 * KIB
"""The scan stops at redo that names fewer pages, because it would cost more than it saves."""

_TABLESPACES_MAX: Final = 64
"""Only the largest ones are searched for. A small one is fetched whole after a few reads."""

_ROLLBACK_SEGMENTS: Final = range(4 * MIB)
"""Every start reads this part of each undo tablespace."""

_TABLESPACE: Final = re.compile(r"^(\d+) (.+\.ib[du]|undo_\d{3})$", re.MULTILINE)
_REDO_FILE: Final = re.compile(r"^\d+ #innodb_redo/#ib_redo(\d+)$", re.MULTILINE)


class _Tablespace(NamedTuple):
    """The path of a tablespace on the volume, and the size of its pages."""

    path: str
    page_bytes: int


async def prefetch_for_replay(volume: Path, read: ReadFile, prefetch: Prefetch) -> None:
    listing = await output_of("find", volume / "data", "-type", "f", "-printf", r"%s %P\n") or ""
    tablespaces = await _largest_tablespaces(listing, read)
    await prefetch(
        {path: [_ROLLBACK_SEGMENTS] for path, _ in tablespaces.values() if not path.endswith(".ibd")}
    )
    found, scanned = set[tuple[int, int]](), 0
    async with aclosing(_records_since_checkpoint(listing, read)) as portions:
        async for records in portions:
            parts, pages = defaultdict(list), changed_pages(records, tablespaces) - found
            for id, page in sorted(pages):
                path, size = tablespaces[id]
                parts[path].append(range(page * size, (page + 1) * size))
            await prefetch(parts)
            found, scanned = found | pages, scanned + len(records)
            if (
                len(found) > _PAGES_MAX
                or scanned > _SCANNED_BYTES_MIN + len(found) * _REDO_BYTES_PER_PAGE_MAX
            ):
                break
    events.info("recovery.prefetched", blocks=len(found))


async def _largest_tablespaces(listing: str, read: ReadFile) -> dict[int, _Tablespace]:
    """Return them by their IDs, which are in bytes 34 to 37 of each page."""
    by_size = sorted((int(size), f"data/{name}") for size, name in _TABLESPACE.findall(listing))
    paths = [path for _, path in by_size[-_TABLESPACES_MAX:]]
    heads = await asyncio.gather(*(read(path, range(KIB)) for path in paths))
    return {
        int.from_bytes(head[34:38]): _Tablespace(path, page_bytes_of(head))
        for path, head in zip(paths, heads, strict=True)
        if head
    }


async def _records_since_checkpoint(listing: str, read: ReadFile) -> AsyncGenerator[bytes, None]:
    """Yield the log in portions. The newest file comes first, because files before the checkpoint may still exist."""
    for number in sorted(map(int, _REDO_FILE.findall(listing)), reverse=True):
        path = f"data/#innodb_redo/#ib_redo{number}"
        start = replay_start(await read(path, range(HEADER_BYTES)) or b"")
        for at in count(0, _SCAN_BYTES):
            blocks = await read(path, range(start.offset + at, start.offset + at + _SCAN_BYTES))
            if not (records := records_in(blocks or b"", start.lsn + at)):
                break
            yield records
        if start.is_checkpoint:
            return
