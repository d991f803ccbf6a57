"""Fetches what a starting MySQL will read, ahead of the server: the pages that its redo log names, and the start of
each undo tablespace. InnoDB asks for each page separately.
"""

import asyncio
import re
import shlex
from collections import defaultdict
from typing import Final, NamedTuple

from db_instance.engines.data_directory import EngineDataDirectory, output_of
from db_instance.engines.engine import Prefetch
from db_instance.engines.mysql.files.file_names import page_bytes_of
from db_instance.engines.mysql.files.redo_log import changed_pages, checkpoint_in, records_since_checkpoint
from runtime.logs import get_logger
from volume.limits import KIB, MIB

events = get_logger("instance")

_PAGES_MAX: Final = 65_536
"""1 GiB, a quarter of the default local cache. The server reads further pages itself."""

_SCAN_BYTES: Final = 256 * KIB
"""How much of the log is searched at a time. The event loop waits meanwhile."""

_REDO_BYTES_PER_PAGE_MAX: Final = 32 * KIB
"""The scan stops at redo that names fewer pages, because it would cost more than it saves."""

_ROLLBACK_SEGMENTS: Final = range(4 * MIB)
"""Every start reads this part of each undo tablespace."""

_LIST_TABLESPACES: Final = (
    r"find . -type f -size +4M \( -name '*.ibd' -o -name '*.ibu' -o -name 'undo_[0-9][0-9][0-9]' \)"
    r" -printf '%P' -exec od -An -tx1 -N58 -w58 {} \;"
)
"""Prints the path and the first bytes of each large tablespace. A small one is fetched whole after a few reads."""

_REDO_FILE: Final = re.compile(r"^#ib_redo(\d+)$", re.MULTILINE)


class _Tablespace(NamedTuple):
    path: str
    page_bytes: int


async def prefetch_for_replay(data: EngineDataDirectory, prefetch: Prefetch) -> None:
    tablespaces = await _tablespaces(data)
    undo = {
        each.path: [_ROLLBACK_SEGMENTS] for each in tablespaces.values() if not each.path.endswith(".ibd")
    }
    await prefetch(undo)
    names = await output_of("ls", data.path / "#innodb_redo") or ""
    found: set[tuple[int, int]] = set()
    for number in sorted(map(int, _REDO_FILE.findall(names)), reverse=True):
        file = await data.read(f"#innodb_redo/#ib_redo{number}")
        records, before = records_since_checkpoint(file), len(found)
        parts = defaultdict(list)
        for at in range(0, len(records), _SCAN_BYTES):
            for id, page in changed_pages(records[at : at + _SCAN_BYTES], tablespaces) - found:
                found.add((id, page))
                path, size = tablespaces[id]
                parts[path].append(range(page * size, (page + 1) * size))
            await asyncio.sleep(0)
        await prefetch(parts)
        is_sparse = len(found) - before < len(records) // _REDO_BYTES_PER_PAGE_MAX
        if checkpoint_in(file) or is_sparse or len(found) > _PAGES_MAX:
            break
    events.info("recovery.prefetched", blocks=len(found))


async def _tablespaces(data: EngineDataDirectory) -> dict[int, _Tablespace]:
    """Return the large tablespaces by their IDs, which are in bytes 34 to 37 of each page."""
    listing = await output_of("sh", text=f"cd {shlex.quote(str(data.path))} && {_LIST_TABLESPACES}") or ""
    found = {}
    for path, digits in re.findall(r"^(.+?)((?: [0-9a-f]{2}){58})$", listing, re.MULTILINE):
        head = bytes.fromhex(digits)
        found[int.from_bytes(head[34:38])] = _Tablespace(f"{data.path.name}/{path}", page_bytes_of(head))
    return found
