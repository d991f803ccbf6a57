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
from db_instance.engines.postgres.files.wal_files import (
    Block,
    BlockReferences,
    WalPosition,
    lsn_bytes,
    segment_name,
)
from runtime.logs import get_logger
from volume.limits import KIB, MIB

events = get_logger("instance")

_BLOCKS_MAX: Final = 131_072
"""1 GiB, a quarter of the default local cache. The server reads further blocks itself."""

_WAL_BYTES_PER_BLOCK_MAX: Final = 16 * KIB
"""The scan stops at WAL that names fewer blocks to read, such as that of a bulk load. It would cost more than it saves."""

_DEFAULT_TABLESPACE, _GLOBAL_TABLESPACE = 1663, 1664
_FORKS: Final = {1: "_fsm", 2: "_vm", 3: "_init"}

_CATALOG_FILES: Final = (
    *(1247, 1249, 1255, 1259),  # types, columns, functions, relations
    *(2601, 2602, 2603, 2605, 2610, 2615, 2616, 2617),  # indexes, operators, casts, schemas
    *range(2650, 2664),  # the indexes on all of them
    *(2678, 2679),
    *range(2684, 2692),
    *(2703, 2704),
)
"""The files that the first session in a database reads, under the names that initdb has given them."""

_DATABASES_MAX: Final = 8
_TEMPLATE0: Final = 4


async def prefetch_for_replay(data: DataDirectory, control: Mapping[str, str], prefetch: Prefetch) -> None:
    """Fetch the blocks that crash recovery reads. `control` is the output of `pg_controldata`."""
    redo = lsn_bytes(control["Latest checkpoint's REDO location"])
    timeline, size = int(control["Latest checkpoint's TimeLineID"]), int(control["Bytes per WAL segment"])
    references, found, major = BlockReferences(redo), 0, await data.major() or 0

    timelines = range(await data.last_timeline(control), timeline - 1, -1)

    async def read(start: int) -> bytes:
        """Return a segment of the newest timeline that has it. A promotion may have followed the checkpoint."""
        for each in timelines:
            if segment := await data.read(f"pg_wal/{segment_name(WalPosition(each, start), size)}"):
                return segment
        return b""

    segment = await read(redo - redo % size)
    for start in count(redo - redo % size, size):
        blocks = references.scan(segment, start)
        found += len(blocks)
        parts = _parts_by_file(blocks, control, major)
        if found > _BLOCKS_MAX or (start >= redo and len(blocks) < size // _WAL_BYTES_PER_BLOCK_MAX):
            await prefetch(parts)
            break
        segment, _ = await asyncio.gather(read(start + size), prefetch(parts))
    events.info("recovery.prefetched", blocks=found)


def _parts_by_file(blocks: Iterable[Block], control: Mapping[str, str], major: int) -> dict[str, list[range]]:
    """Return the bytes of the blocks, by the paths of their files on the volume."""
    block_bytes = int(control["Database block size"])
    per_file = int(control["Blocks per segment of large relation"])
    parts = defaultdict(list)
    for tablespace, database, relation, number, fork in blocks:
        offset = number % per_file * block_bytes
        parts[tablespace, database, relation, fork, number // per_file].append(
            range(offset, offset + block_bytes)
        )

    def path(tablespace: int, database: int, relation: int, fork: int, gigabyte: int) -> str:
        own = f"pg_tblspc/{tablespace}/PG_{major}_{control['Catalog version number']}/{database}"
        folder = {_DEFAULT_TABLESPACE: f"base/{database}", _GLOBAL_TABLESPACE: "global"}.get(tablespace, own)
        return f"data/{folder}/{relation}{_FORKS.get(fork, '')}" + (f".{gigabyte}" if gigabyte else "")

    return {path(*file): each for file, each in parts.items()}


async def prefetch_catalogs(data: DataDirectory, prefetch: Prefetch) -> None:
    """Fetch the start of the main catalogs of the oldest databases. A new copy opens a session in each database."""
    names = (await output_of("ls", data.path / "base") or "").split()
    databases = sorted({int(name) for name in names if name.isdecimal()} - {_TEMPLATE0})[:_DATABASES_MAX]
    await prefetch(
        {f"data/base/{each}/{file}": [range(MIB)] for each in databases for file in _CATALOG_FILES}
    )
