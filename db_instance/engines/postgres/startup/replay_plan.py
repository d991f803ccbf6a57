"""Decides from the WAL which blocks replay must skip, which init forks it needs, and which sequences it leaves behind. Pure.

Invariant: a block counts as destroyed only if replay deletes it, or makes its database invalid, before any client or
any copy of files can read it. docs/internals/engines.md#postgresqls-recovery has the reasons.
"""

from collections import defaultdict
from typing import Final

from db_instance.engines.postgres.files import file_records as wal
from db_instance.engines.postgres.files.wal_records import INIT_FORK, Block, Record


class Hazards:
    """What a first search has found among the few kinds of record that need a preparation."""

    KINDS: Final = frozenset(
        (
            *wal.TRANSACTION_ENDS,
            *wal.BRIN_INSERTS,
            wal.CREATE_FORK,
            wal.TRUNCATE,
            wal.DROP_DATABASE,
            wal.OVERWRITE_ROW,
            wal.PAGE_IMAGES,
            wal.SEQUENCE,
        )
    )

    def __init__(self, stale_before: int) -> None:
        """Only a record before `stale_before` can have discarded a buffer that the last checkpoint needed."""
        self.stale_before: Final = stale_before
        self.owners: Final[set[int]] = set()
        """The relations and databases whose blocks a ReplayPlan must follow."""
        self.drops_database = False
        self.reads_brin: Final[dict[Block, bool]] = {}
        """For each BRIN block with an insert, whether the first one reads it."""
        self.init_forks: Final[dict[Block, bytes]] = {}
        """The init forks that remain after replay, with the row of each sequence."""
        self.sequences: Final[set[Block]] = set()
        """See `copied_sequence`."""

    def add(self, record: Record) -> None:
        owners = []
        if record.kind in wal.BRIN_INSERTS:
            self.reads_brin.setdefault(*record.references[0][:2])
        elif fork := wal.init_fork(record):
            self.init_forks.update([fork])
        elif sequence := wal.copied_sequence(record):
            self.sequences.add(sequence)
        elif database := wal.invalid_database(record):
            owners = [database, record.references[0].block.relation]
        elif folders := wal.dropped_folders(record):
            self.drops_database, owners = True, [folders[0].database]
            for block in [each for each in self.init_forks if each[:2] in folders]:
                del self.init_forks[block]
        for start in wal.removed_from(record):
            self.init_forks.pop(start._replace(fork=INIT_FORK), None)  # an unlogged table logs no truncation
            owners.append(start.relation)
        if record.position < self.stale_before:
            self.owners.update(owners)


class ReplayPlan:
    """Follows the blocks of main forks through the WAL. Recovery creates the missing blocks of other forks."""

    KINDS: Final = frozenset((*wal.TRANSACTION_ENDS, wal.TRUNCATE, wal.COPY_DATABASE, wal.DROP_DATABASE))
    """The kinds of record that it needs besides those that change the blocks."""

    def __init__(self, relations_before: float, databases_before: float) -> None:
        """Only the records before these positions count as destroying a relation or a database."""
        self._relations_before, self._databases_before = relations_before, databases_before
        self.destroyed: Final[list[Block]] = []
        """The blocks that replay reads from their files, and destroys later."""
        self.kept: Final[dict[Block, list[Block]]] = defaultdict(list)
        """The other blocks that it reads, by their relation's first block, except in the sources of copies."""
        self.replaced: Final[set[Block]] = set()
        """The blocks that any record replaces as a whole."""
        self._seen: set[Block] = set()
        self._sources: set[tuple[int, int]] = set()
        self._invalid: dict[tuple[Block, bytes], int] = {}

    def add(self, record: Record) -> None:
        for block, is_read, *_ in record.references:
            if block.fork or (is_read and record.kind == wal.HINT):  # replay ignores a hint without an image
                continue
            if not is_read:
                self.replaced.add(block)
            elif block not in self._seen and block[:2] not in self._sources:
                self.kept[block._replace(number=0)].append(block)
            self._seen.add(block)
        if record.kind == wal.COPY_DATABASE:
            self._sources.add(source := wal.source_and_copy(record)[0])
            for first in [each for each in self.kept if each[:2] == source]:
                del self.kept[first]
        elif record.kind == wal.DELETE_ROW and (database := self._invalid.pop(wal.row_of(record), None)):
            # DROP DATABASE deletes the marked row before it discards buffers. A mark alone may be a user's.
            self._destroy_all(record, [each for each in self.kept if each.database == database])
        elif database := wal.invalid_database(record):
            self._invalid[wal.row_of(record)] = database
        elif folders := wal.dropped_folders(record):
            self._destroy_all(record, [each for each in self.kept if each[:2] in folders])
        for start in wal.removed_from(record):
            if record.position < self._relations_before:
                self._destroy_from(start)

    def _destroy_all(self, record: Record, relations: list[Block]) -> None:
        for first in relations if record.position < self._databases_before else ():
            self._destroy_from(first)

    def _destroy_from(self, start: Block) -> None:
        for block in self.kept.pop(first := start._replace(number=0), ()):
            (self.destroyed if block.number >= start.number else self.kept[first]).append(block)
