"""Decides from the WAL which blocks replay must skip, and which init forks it needs. Pure.

Invariant: a block counts as destroyed only if replay deletes it, or makes its database invalid, before any client or
any copy of files can read it. docs/internals/engines.md#postgresqls-recovery has the reasons.
"""

from collections import defaultdict
from typing import Final

from db_instance.engines.postgres.files import file_records as wal
from db_instance.engines.postgres.files.wal_records import INIT_FORK, Block, Record


class Hazards:
    """What a quick search has found among the few kinds of record that can make a plan necessary."""

    KINDS: Final = frozenset(
        (
            *wal.TRANSACTION_ENDS,
            *wal.BRIN_INSERTS,
            wal.CREATE_FORK,
            wal.TRUNCATE,
            wal.DROP_DATABASE,
            wal.OVERWRITE_ROW,
            wal.SEQUENCE,
        )
    )

    def __init__(self, stale_before: int) -> None:
        """Only a record before `stale_before` can have discarded a buffer that the last checkpoint needed."""
        self._stale_before = stale_before
        self.end = 0
        """The plan needs the records before this position."""
        self.drops_database = False
        self.reads_brin: dict[Block, bool] = {}
        """For each BRIN block with an insert, whether the first one reads it."""

    def add(self, record: Record) -> None:
        self.drops_database |= record.kind == wal.DROP_DATABASE
        if record.kind in wal.BRIN_INSERTS:
            self.reads_brin.setdefault(*record.references[0][:2])
        elif wal.init_fork(record):
            self.end = max(self.end, record.position + 1)
        elif record.position < self._stale_before and (
            wal.removed_from(record) or wal.dropped_folders(record) or wal.invalid_database(record)
        ):
            self.end = max(self.end, self._stale_before)


class ReplayPlan:
    """Follows the blocks of main forks through all records. Recovery creates the missing blocks of other forks."""

    def __init__(self, relations_before: float, databases_before: float) -> None:
        """Only the records before these positions count as destroying a relation or a database."""
        self._relations_before, self._databases_before = relations_before, databases_before
        self.destroyed: Final[list[Block]] = []
        """The blocks that replay reads from their files, and destroys later."""
        self.kept: Final[dict[Block, list[Block]]] = defaultdict(list)
        """The other blocks that it reads, by their relation's first block, except in the sources of copies."""
        self.replaced: Final[set[Block]] = set()
        """The blocks that any record replaces as a whole."""
        self.init_forks: Final[dict[Block, bytes]] = {}
        """The init forks that remain after replay, with the row of each sequence."""
        self._seen: set[Block] = set()
        self._sources: set[tuple[int, int]] = set()
        self._invalid: dict[tuple[Block, bytes], int] = {}

    def add(self, record: Record) -> None:
        for block, is_read, _ in record.references:
            if block.fork or (is_read and record.kind == wal.HINT):  # replay ignores a hint without an image
                continue
            if not is_read:
                self.replaced.add(block)
            elif block not in self._seen and block[:2] not in self._sources:
                self.kept[block._replace(number=0)].append(block)
            self._seen.add(block)
        if record.kind in Hazards.KINDS:
            self._add_file_record(record)
        elif record.kind == wal.COPY_DATABASE:
            self._sources.add(source := wal.source_and_copy(record)[0])
            for first in [each for each in self.kept if each[:2] == source]:
                del self.kept[first]
        elif record.kind == wal.DELETE_ROW and (database := self._invalid.pop(wal.row_of(record), None)):
            # DROP DATABASE deletes the marked row before it discards buffers. A mark alone may be a user's.
            self._destroy_all(record, [each for each in self.kept if each.database == database])

    def _add_file_record(self, record: Record) -> None:
        if fork := wal.init_fork(record):
            self.init_forks.update([fork])
        elif database := wal.invalid_database(record):
            self._invalid[wal.row_of(record)] = database
        elif folders := wal.dropped_folders(record):
            self._destroy_all(record, [each for each in self.kept if each[:2] in folders])
            for block in [each for each in self.init_forks if each[:2] in folders]:
                del self.init_forks[block]
        for start in wal.removed_from(record):
            self.init_forks.pop(start._replace(fork=INIT_FORK), None)  # an unlogged table logs no truncation
            if record.position < self._relations_before:
                self._destroy_from(start)

    def _destroy_all(self, record: Record, relations: list[Block]) -> None:
        for first in relations if record.position < self._databases_before else ():
            self._destroy_from(first)

    def _destroy_from(self, start: Block) -> None:
        for block in self.kept.pop(first := start._replace(number=0), ()):
            (self.destroyed if block.number >= start.number else self.kept[first]).append(block)
