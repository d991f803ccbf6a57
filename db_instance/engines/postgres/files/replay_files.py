"""The files that a replay reads: the WAL since the last checkpoint, and the relations that it refers to."""

from collections.abc import Mapping
from typing import Final, Self

from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_files import Block, WalPosition, lsn_bytes, segment_name

_DEFAULT_TABLESPACE, _GLOBAL_TABLESPACE = 1663, 1664
_FORKS: Final = {1: "_fsm", 2: "_vm", 3: "_init"}


class ReplayFiles:
    """Reads WAL segments and locates blocks. `control` is the output of `pg_controldata`."""

    def __init__(self, data: DataDirectory, control: Mapping[str, str], major: int, timeline: int) -> None:
        self.redo: Final = lsn_bytes(control["Latest checkpoint's REDO location"])
        self.segment_bytes: Final = int(control["Bytes per WAL segment"])
        self.first_segment: Final = self.redo - self.redo % self.segment_bytes
        self.block_bytes: Final = int(control["Database block size"])
        self.blocks_per_file: Final = int(control["Blocks per segment of large relation"])
        self._data = data
        self._timelines = range(timeline, int(control["Latest checkpoint's TimeLineID"]) - 1, -1)
        self._version = f"PG_{major}_{control['Catalog version number']}"

    @classmethod
    async def of(cls, data: DataDirectory, control: Mapping[str, str]) -> Self:
        return cls(data, control, await data.major() or 0, await data.last_timeline(control))

    async def segment(self, start: int) -> bytes:
        """Return a segment of the newest timeline that has it. A promotion may have followed the checkpoint."""
        for timeline in self._timelines:
            name = segment_name(WalPosition(timeline, start), self.segment_bytes)
            if segment := await self._data.read(f"pg_wal/{name}"):
                return segment
        return b""

    def locate(self, block: Block) -> tuple[str, range]:
        """Return the block's file in the data directory, and its bytes there."""
        if block.tablespace == _DEFAULT_TABLESPACE:
            folder = f"base/{block.database}"
        elif block.tablespace == _GLOBAL_TABLESPACE:
            folder = "global"
        else:
            folder = f"pg_tblspc/{block.tablespace}/{self._version}/{block.database}"
        gigabyte, number = divmod(block.number, self.blocks_per_file)
        name = f"{folder}/{block.relation}{_FORKS.get(block.fork, '')}" + (f".{gigabyte}" if gigabyte else "")
        return name, range(number * self.block_bytes, (number + 1) * self.block_bytes)
