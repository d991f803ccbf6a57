"""The files that a replay reads: the WAL since the last checkpoint, and the relations that it refers to."""

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Final, Self

from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_files import WalPosition, lsn_bytes, segment_name, timeline_ends
from db_instance.engines.postgres.files.wal_records import (
    DEFAULT_TABLESPACE,
    GLOBAL_TABLESPACE,
    INIT_FORK,
    Block,
    Record,
    RecordFilter,
    RecordReader,
)

_FORKS: Final = {1: "_fsm", 2: "_vm", INIT_FORK: "_init"}


class ReplayFiles:
    """Reads WAL segments and locates blocks. `control` is the output of `pg_controldata`."""

    def __init__(
        self, data: DataDirectory, control: Mapping[str, str], major: int, timeline: int, history: str
    ) -> None:
        self.redo: Final = lsn_bytes(control["Latest checkpoint's REDO location"])
        self.checkpoint: Final = lsn_bytes(control["Latest checkpoint location"])
        self.recovery_point: Final = lsn_bytes(control["Minimum recovery ending location"])
        self.segment_bytes: Final = int(control["Bytes per WAL segment"])
        self.first_segment: Final = self.redo - self.redo % self.segment_bytes
        self.block_bytes: Final = int(control["Database block size"])
        self.blocks_per_file: Final = int(control["Blocks per segment of large relation"])
        self._data = data
        ends = {**timeline_ends(history), timeline: 2**64}
        self.timelines: Final = list(zip(ends, (0, *ends.values()), ends.values(), strict=False))
        """The timelines that recovery follows, with the positions at which each begins and ends."""
        self._version = f"PG_{major}_{control['Catalog version number']}"

    @classmethod
    async def of(cls, data: DataDirectory, control: Mapping[str, str]) -> Self:
        timeline = await data.last_timeline(control)
        return cls(data, control, await data.major() or 0, timeline, await data.history(timeline))

    async def segment(self, start: int, *, older_than: float = math.inf) -> bytes:
        """Return a segment of the newest timeline that has it, with zeros after that timeline's end."""
        for timeline, begin, end in reversed(self.timelines):
            if timeline < older_than and begin < start + self.segment_bytes and start < end:
                name = segment_name(WalPosition(timeline, start), self.segment_bytes)
                if segment := await self._data.read(f"pg_wal/{name}"):
                    return segment[: end - start].ljust(self.segment_bytes, b"\0")
        return b""

    async def read_wal(
        self, add: Callable[[Record], None], only: RecordFilter | None = None, *, end: float = math.inf
    ) -> None:
        """Call `add` in a thread with each record from the redo point to `end`."""
        reader, start = RecordReader(self.redo, only), self.first_segment

        def read(segment: bytes) -> None:
            for record in reader.records(segment, start):
                if record.position >= end:
                    break
                add(record)

        while start <= reader.position < end:
            await asyncio.to_thread(read, await self.segment(start))
            start += self.segment_bytes

    async def block(self, block: Block) -> bytes:
        """Return a block's content; empty if it is missing."""
        return await self._data.read(*self.locate(block))

    def locate(self, block: Block) -> tuple[str, range]:
        """Return the block's file in the data directory, and its bytes there."""
        if block.tablespace == DEFAULT_TABLESPACE:
            folder = f"base/{block.database}"
        elif block.tablespace == GLOBAL_TABLESPACE:
            folder = "global"
        else:
            folder = f"pg_tblspc/{block.tablespace}/{self._version}/{block.database}"
        gigabyte, number = divmod(block.number, self.blocks_per_file)
        name = f"{folder}/{block.relation}{_FORKS.get(block.fork, '')}" + (f".{gigabyte}" if gigabyte else "")
        return name, range(number * self.block_bytes, (number + 1) * self.block_bytes)
