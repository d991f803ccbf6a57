"""Checks that the first start on a copy of a volume replays all WAL that the copy has.

PostgreSQL ends recovery without an error wherever its WAL seems to end. So the instance finds the last record
itself before the start, and looks for it in the server's timeline history afterwards.

Setting `recovery_target_lsn` instead would lose commits if the instance ever chose too early a record.
"""

import asyncio
import sys
from collections.abc import Mapping
from typing import Final

import psycopg

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_files import (
    PAGE_ADDRESS_OFFSET,
    WalPosition,
    is_replayed,
    lsn_bytes,
    segments_in,
)
from db_instance.engines.postgres.files.wal_records import last_record

_FAILURE: Final = "recovery-failure"
"""A marker file that says why the check has failed. A promotion deletes the skipped WAL, so a second check would pass."""

_PAGE_ADDRESS: Final = range(PAGE_ADDRESS_OFFSET, PAGE_ADDRESS_OFFSET + 8)

_END: Final = "SELECT pg_walfile_name(lsn), lsn::text FROM pg_current_wal_insert_lsn() AS lsn"


class RecoveryCheck:
    """The check for one run of the server. All methods raise EngineError."""

    def __init__(self, data: DataDirectory) -> None:
        self._data = data
        self._last: WalPosition | None = None

    async def refuse_if_failed(self) -> None:
        if failure := await self._data.read_marker(_FAILURE):
            raise EngineError(failure)

    async def find_last_record(self, control: Mapping[str, str], histories_used: int) -> None:
        """Find the last WAL record, before any server runs on the copy. `histories_used` is `used` of `take_timelines`."""
        # A promotion that is interrupted before it reaches the control file leaves a timeline that no client has used.
        reachable = max(histories_used, await self._data.last_timeline(control))
        if (names := await output_of("ls", self._data.path / "pg_wal")) is None:
            raise EngineError(f"find the end of the WAL: `ls` cannot read {self._data.path}/pg_wal")
        segments = segments_in(names.split(), int(control["Bytes per WAL segment"]))
        for timeline in sorted({each.timeline for each in segments}, reverse=True):
            if histories_used and timeline > reachable:
                continue
            if timeline > 1 and not await self._data.history(timeline):
                continue  # an interrupted promotion has left a segment, without any new record
            files = sorted(
                (each.offset, name) for each, name in segments.items() if each.timeline == timeline
            )
            for start, name in reversed(files[: await self._count_written(files)]):
                segment = await self._data.read(f"pg_wal/{name}")
                if (offset := await asyncio.to_thread(last_record, segment, start)) is not None:
                    self._last = WalPosition(timeline, offset)
                    return

    async def _count_written(self, files: list[tuple[int, str]]) -> int:
        """Count the written segments, which precede the recycled ones.

        A binary search reads few of them, since they may have to be fetched from a backup.
        """
        low, high = 0, len(files)
        while low < high:
            start, name = files[middle := (low + high) // 2]
            address = await self._data.read(f"pg_wal/{name}", _PAGE_ADDRESS)
            low, high = (middle + 1, high) if address == start.to_bytes(8, sys.byteorder) else (low, middle)
        return low

    async def confirm(self, connection: psycopg.AsyncConnection) -> None:
        """Check that recovery has replayed the record that `find_last_record` has found, if any. Call this after
        recovery."""
        if self._last is None:
            return
        ((file, lsn),) = await (await connection.execute(_END)).fetchall()
        end = WalPosition(int(file[:8], 16), lsn_bytes(lsn))
        if not is_replayed(self._last, end, await self._data.history(end.timeline)):
            await self._data.write_marker(
                _FAILURE,
                f"PostgreSQL ended recovery before the last WAL record ({self._last}), so commits would be missing."
                " Restore, clone or backtrack to another time",
            )
            await self.refuse_if_failed()
