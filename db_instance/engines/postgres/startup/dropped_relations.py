"""Lets recovery pass the records of relations that were dropped before the crash.

With full-page images, recovery would create their blocks again. Without them it usually skips such records, but:

- It crashes at an insert into a BRIN index (`brin_xlog_insert_update`).
- It fails at the end of the WAL if it has not seen the drop. A rollback deletes its files before its record is flushed.

So after a failed start, each block that recovery would miss gets a placeholder: an empty page with the highest LSN,
to which no record applies. The replay of the drop deletes it.
"""

import asyncio
import re
import struct
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import count
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError, EngineKilled
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.replay_files import ReplayFiles
from db_instance.engines.postgres.files.wal_files import Block, BlockReferences, RecordReader
from db_instance.engines.postgres.sandbox import PostgresSandbox
from db_instance.engines.postgres.startup import write_blocks
from runtime.logs import get_logger

events = get_logger("instance")

_SYMPTOMS: Final = re.compile(r"references to invalid pages|Segmentation fault")

_BLOCK_BYTES: Final = 8192
_HEADER: Final = struct.Struct("<QH2xHHHH4x")
"""A page's LSN, checksum, the bounds of its free space, its special space, and its size and version (bufpage.h)."""
_LAYOUT: Final = (_HEADER.size, _BLOCK_BYTES, _BLOCK_BYTES, _BLOCK_BYTES | 4)
_HASH: Final = 0x7D6CFCD7
"""The result of `pg_checksum_block` for a placeholder."""


class DroppedRelations:
    """Writes the placeholders for one start, if the previous one has failed. So other starts need not read the WAL."""

    def __init__(self, sandbox: PostgresSandbox, data: DataDirectory) -> None:
        self._sandbox = sandbox
        self._data = data
        self._found_none = False

    async def before_start(self) -> None:
        if not self._sandbox.failed_start.exists():
            return
        files = await ReplayFiles.of(self._data, await self._data.control_data(self._sandbox.binaries))
        blocks = await self._missing_blocks(files) if files.block_bytes == _BLOCK_BYTES else []
        if blocks:
            command = (sys.executable, "-I", "-S", write_blocks.__file__, self._data.path)
            if await output_of(*command, text="".join(_writes(files, blocks))) is None:
                raise EngineError(f"the files in {self._data.path} cannot be changed")
            names = sorted({files.locate(block)[0] for block in blocks})
            events.warning("recovery.placeholders_written", blocks=len(blocks), files=" ".join(names))
        self._found_none = not blocks
        self._sandbox.failed_start.unlink()

    def on_failed_start(self, error: EngineError) -> None:
        """Raise EngineKilled if another start will probably succeed."""
        if isinstance(error, EngineKilled) or self._found_none:
            return
        self._sandbox.failed_start.touch()  # whatever the log says, because the user may have redirected it
        if any(map(_SYMPTOMS.search, self._sandbox.log.last_lines())):
            raise EngineKilled(f"{error}. The next start looks for records of dropped relations") from error

    async def _missing_blocks(self, files: ReplayFiles) -> list[Block]:
        references, relations = await _references(files), defaultdict(list)
        for block in references.read():
            if block.fork == 0:  # recovery creates the missing blocks of other forks
                relations[block._replace(number=0)].append(block)
        missing, replaced = [], set(references.replaced())
        for first, blocks in relations.items():
            if await self._was_emptied(files, first, replaced):
                missing += [each for each in sorted(blocks) if not any(await self._read(files, each))]
        return missing

    async def _was_emptied(self, files: ReplayFiles, first: Block, replaced: Collection[Block]) -> bool:
        """Return True if the relation lacks its first block, apart from those that a replay may have created.

        Any other relation that lacks a block was truncated or is damaged, which PostgreSQL must decide.
        """
        while first in replaced:
            first = first._replace(number=first.number + 1)
        content = await self._read(files, first)
        return not any(content.removeprefix(_placeholder(first.number)))

    async def _read(self, files: ReplayFiles, block: Block) -> bytes:
        return await self._data.read(*files.locate(block))


async def _references(files: ReplayFiles) -> BlockReferences:
    references, reader = BlockReferences(files.redo), RecordReader(files.redo)
    for start in count(files.first_segment, files.segment_bytes):
        if not (segment := await files.segment(start)):
            break
        await asyncio.to_thread(references.add, reader.records(segment, start))
    return references


def _placeholder(number: int) -> bytes:
    """Return the header of the placeholder for this block. The rest of it is zero."""
    return _HEADER.pack(2**64 - 1, (_HASH ^ number) % 65535 + 1, *_LAYOUT)


def _writes(files: ReplayFiles, blocks: Collection[Block]) -> Iterator[str]:
    """Yield the input of write_blocks.py. PostgreSQL finds a relation's file only if all earlier ones are full."""
    size = files.blocks_per_file
    for last in {each._replace(number=end) for each in blocks for end in range(size - 1, each.number, size)}:
        name, part = files.locate(last)
        yield f"{name},{part.start},{part.stop},\n"
    for block in blocks:
        name, part = files.locate(block)
        yield f"{name},{part.start},{part.stop},{_placeholder(block.number).hex()}\n"
