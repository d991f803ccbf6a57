"""Programs that write log files as the engines do, and the model that checks these files after a crash.

    PostgreSQL  rewrites 8 KiB blocks in sparse WAL files of a fixed size, and calls fdatasync
    MySQL       writes table pages and 512-byte blocks of redo without a sync; appends to the binary log,
                calls fdatasync for it, and reads it; rewrites the header of a redo file as a checkpoint

Every file holds a sequence of records without zeros, so a crash must leave a prefix of it. The guarantees:

- Data that was written before an fdatasync of the file survives.
- No block of the WAL or of a table is torn.
- If a write to one of MySQL's files survives, so do all earlier writes to the files before it
  (`FileNames.order`).

Some transactions also rewrite a table (table_program.py).
Transactions come in bursts, because the writer's fast path opens only shortly after a commit.
"""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from db_instance.engines.mysql.files import file_names as mysql
from db_instance.engines.postgres.files import file_names as postgres
from db_instance.files.file_names import FileNames
from db_instance.files.pages import PAGE
from tests.simulation import table_program
from tests.simulation.open_files import OpenFiles
from tests.simulation.sim_mount import SimMount
from tests.simulation.table_program import TableModel, TableProgram
from volume.errors import VolumeError

_IDLE_S: Final = 4.0
_RECORD_BYTES: Final = (40, 40, 40, 100, 100, 100, 300, 300, 1_500, 9_000)


class Layout(NamedTuple):
    """How an engine stores one sequence of records."""

    path: str
    """A template with a placeholder for the file's number."""
    block_bytes: int
    """Writes begin and end at multiples of this."""
    file_bytes: int
    is_sparse: bool = True
    """If False, the file grows with each write."""
    header_bytes: int = 0
    """The least size of a file's first write."""


class Engine(NamedTuple):
    """The log files of one engine."""

    file_names: FileNames
    layouts: tuple[Layout, ...]
    """In the order in which they must become durable. A transaction syncs the last one."""


POSTGRES: Final = Engine(postgres.FILE_NAMES, (Layout("pg_wal/{}", 8192, 96 * 1024),))
MYSQL: Final = Engine(
    mysql.FILE_NAMES,
    (
        Layout("t{}.ibd", 16384, 64 * 1024),
        Layout("#innodb_redo/{}", 512, 96 * 1024, header_bytes=PAGE),
        Layout("binlog.{}", 1, 64 * 1024, is_sparse=False),
    ),
)


@dataclass(slots=True)
class Log:
    """One sequence of records. Positions continue across its files."""

    written: bytes = b""
    done: int = 0
    """The end of the last write that has returned."""
    durable: int = 0
    writes: dict[int, list[int]] = field(default_factory=dict)
    """By the position at which a write's new bytes begin: `done` of the earlier logs at that time."""


class LogModel:
    """The model of what one writer's programs have written, and what was acknowledged to them."""

    def __init__(
        self, engine: Engine, found: list[bytes] | None = None, table: TableModel | None = None
    ) -> None:
        self.engine = engine
        self.table = table or TableModel(engine.file_names)
        self.logs = [Log(each, len(each), len(each)) for each in found or [b""] * len(engine.layouts)]
        self._successor_saw: list[bytes] | None = None

    def for_next_writer(self, found: list[bytes]) -> "LogModel":
        """Return the model for the next writer, based on what it finds.

        Raises AssertionError if a crash must not leave that.
        """
        *logs, table = found
        self._successor_saw = logs
        self._verify(logs)
        return LogModel(self.engine, logs, self.table.for_next_writer(table))

    def synced(self, log: Log, position: int) -> None:
        log.durable = max(log.durable, position)
        if self._successor_saw is not None:
            self._verify(self._successor_saw)

    def all_synced(self) -> None:
        for log in self.logs:
            self.synced(log, log.done)
        self.table.synced(self.table.done)

    def _verify(self, found: list[bytes]) -> None:
        for layout, log, data in zip(self.engine.layouts, self.logs, found, strict=True):
            name, size = layout.path.format("*"), len(data)
            assert log.written.startswith(data), f"{name} has bytes that were never written there"
            assert size >= log.durable, f"{name} has {size} bytes instead of {log.durable}"
            if layout.block_bytes == self.engine.file_names.block_bytes and size % layout.block_bytes:
                assert size in log.writes or size == len(log.written), f"{name} is torn at byte {size}"
            needed = next((each for start, each in reversed(log.writes.items()) if start < size), [])
            there = [len(each) for each in found[: len(needed)]]
            assert all(map(int.__le__, needed, there)), f"{name} needs earlier logs of {needed}, not {there}"


class LogPrograms:
    """The programs of one writer."""

    def __init__(self, mount: SimMount, model: LogModel, rng: random.Random) -> None:
        self.model = model
        self._mount = mount
        self._rng = rng
        self._table = TableProgram(mount, model.table, rng)
        self._closed = False
        self._wake = asyncio.Event()
        self._files: dict[int, tuple[int, int]] = {}
        """By log: the number and the inode of its open file."""

    def begin_burst(self) -> None:
        self._wake.set()

    def close(self) -> None:
        """Start no more transactions."""
        self._closed = True
        self._wake.set()

    async def run(self) -> None:
        """Run transactions until the writer stops."""
        transaction = self._postgres if self.model.engine is POSTGRES else self._mysql
        with suppress(VolumeError):
            while not self._closed:
                self._wake.clear()
                for _ in range(self._rng.randint(3, 12)):
                    await transaction()
                    if self._rng.random() < 0.5:
                        await self._table.step()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._wake.wait(), self._rng.expovariate(1 / _IDLE_S))

    async def _postgres(self) -> None:
        await self._append(0)
        if self._rng.random() < 0.8:
            await self._sync(0)

    async def _mysql(self) -> None:
        table, redo, binlog = range(3)
        if self._rng.random() < 0.1:
            await self._append(table)
        await self._append(redo)
        await self._append(binlog)
        beside = self._rng.randrange(4)
        work = [self._sync(binlog)]
        if beside < 2:
            work.append(self._append(redo) if beside else self._read(binlog))
        for error in await asyncio.gather(*work, return_exceptions=True):
            if error is not None:
                raise error
        self._table.on_log_synced()
        if (chance := self._rng.random()) < 0.1:
            await self._sync(redo)
        elif chance < 0.2:
            await self._checkpoint(redo)

    async def _checkpoint(self, index: int) -> None:
        layout, log = self.model.engine.layouts[index], self.model.logs[index]
        number, ino = self._files[index]
        header = log.written[number * layout.file_bytes :][: layout.block_bytes]
        await self._table.write_logged_block()
        await self._mount.write(ino, 0, header.ljust(layout.block_bytes, b"\0"))
        await self._sync(index)
        self._table.on_log_synced(is_checkpoint=True)

    async def _append(self, index: int) -> None:
        layout, log = self.model.engine.layouts[index], self.model.logs[index]
        number, start = divmod(log.done, layout.file_bytes)
        if index not in self._files or self._files[index][0] != number:
            if index in self._files:
                await self._sync(index)
            size = layout.file_bytes if layout.is_sparse else 0
            self._files[index] = number, await self._mount.open(layout.path.format(number), size)
        size = min(self._rng.randint(1, self._rng.choice(_RECORD_BYTES)), layout.file_bytes - start)
        size = max(size, layout.header_bytes - start)
        log.writes[log.done] = [earlier.done for earlier in self.model.logs[:index]]
        log.written += (b"%d " % self._rng.getrandbits(32) * size)[:size]
        data = log.written[log.done - start % layout.block_bytes :]
        data += bytes(-len(data) % layout.block_bytes)
        await self._mount.write(self._files[index][1], start - start % layout.block_bytes, data)
        log.done += size

    async def _sync(self, index: int) -> None:
        log = self.model.logs[index]
        position = log.done
        is_table = self.model.engine is MYSQL and index == 0  # its fdatasync would be only a barrier
        await self._mount.sync(self._files[index][1], data_only=self._rng.random() < 0.97 and not is_table)
        self.model.synced(log, position)

    async def _read(self, index: int) -> None:
        """Read the last pages of a growing file."""
        layout, log = self.model.engine.layouts[index], self.model.logs[index]
        number, ino = self._files[index]
        content = log.written[number * layout.file_bytes :]
        offset = max(0, len(content) // PAGE - self._rng.randrange(2)) * PAGE
        found = await self._mount.read(ino, offset, 2 * PAGE)
        assert found == content[offset:], f"{layout.path.format(number)} reads other bytes at {offset}"


async def read_back(files: OpenFiles, engine: Engine) -> list[bytes]:
    """Read the logs, and then the rewritten table, as a new writer finds them."""
    found = []
    for layout in engine.layouts:
        data, number = b"", 0
        while await files.exists(path := layout.path.format(number)):
            ino = await files.find(path)
            data = data.ljust(number * layout.file_bytes, b"\0") + await files.read(ino, 0, layout.file_bytes)
            number += 1
        found.append(data.rstrip(b"\0") if layout.is_sparse else data)
    return [*found, await table_program.read_back(files)]
