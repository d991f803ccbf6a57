"""Fetches what a starting writer will read, ahead of the server: the blocks that its WAL names, and a copy's catalogs.

PostgreSQL's own prefetch asks for each block separately, and a new session reads its catalog one block after the other.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import Prefetch
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.replay_files import ReplayFiles
from db_instance.engines.postgres.files.wal_records import Block, BlockReferences
from runtime.logs import get_logger
from volume.limits import KIB, MIB

events = get_logger("instance")

_BLOCKS_MAX: Final = 131_072
"""1 GiB, a quarter of the least default local cache. The server reads further blocks itself."""

_WAL_BYTES_PER_BLOCK_MAX: Final = 16 * KIB
"""The scan stops at WAL that names fewer blocks to read, such as that of a bulk load. It would cost more than it saves."""

_CATALOG_FILES: Final = (
    1247,
    1249,
    1255,
    1259,  # types, columns, functions, relations
    2601,
    2602,
    2603,
    2605,
    2610,
    2615,
    2616,
    2617,  # indexes, operators, casts, schemas
    *range(2650, 2664),  # the indexes on all of them
    2678,
    2679,
    *range(2684, 2692),
    2703,
    2704,
)
"""The files that the first session in a database reads, under the names that initdb has given them."""

_DATABASES_MAX: Final = 8
_TEMPLATE0: Final = 4


async def prefetch_for_replay(data: DataDirectory, control: Mapping[str, str], prefetch: Prefetch) -> None:
    """Fetch the blocks that crash recovery reads. `control` is the output of `pg_controldata`."""
    files, found = await ReplayFiles.of(data, control), 0
    references, size = BlockReferences(files.redo), files.segment_bytes
    segment = await files.segment(files.first_segment)
    for start in count(files.first_segment, size):
        blocks = references.scan(segment, start)
        found += len(blocks)
        parts = _parts_by_file(blocks, files)
        if found > _BLOCKS_MAX or (start >= files.redo and len(blocks) < size // _WAL_BYTES_PER_BLOCK_MAX):
            await prefetch(parts)
            break
        segment, _ = await asyncio.gather(files.segment(start + size), prefetch(parts))
    events.info("recovery.prefetched", blocks=found)


def _parts_by_file(blocks: Iterable[Block], files: ReplayFiles) -> dict[str, list[range]]:
    """Return the bytes of the blocks, by the paths of their files on the volume."""
    parts = defaultdict(list)
    for name, part in map(files.locate, blocks):
        parts[name].append(part)
    return {f"data/{name}": each for name, each in parts.items()}


async def prefetch_catalogs(data: DataDirectory, prefetch: Prefetch) -> None:
    """Fetch the start of the main catalogs of the oldest databases. A new copy opens a session in each database."""
    names = (await output_of("ls", data.path / "base") or "").split()
    databases = sorted({int(name) for name in names if name.isdecimal()} - {_TEMPLATE0})[:_DATABASES_MAX]
    await prefetch(
        {f"data/base/{each}/{file}": [range(MIB)] for each in databases for file in _CATALOG_FILES}
    )
