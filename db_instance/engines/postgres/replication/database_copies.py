"""Keeps a standby from replaying the copy of a database's files a second time.

For CREATE DATABASE ... STRATEGY FILE_COPY and ALTER DATABASE ... SET TABLESPACE, the WAL only says which directory to
copy. A second replay would copy the later state of that directory. A primary excludes that with a checkpoint before
the statement commits, but a standby's restartpoint comes later. So a start on a secondary region's volume is unsafe
until then.
"""

from collections.abc import Mapping

from db_instance.engines.engine import NotYet
from db_instance.engines.postgres.files import file_records as wal
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.replay_files import ReplayFiles
from db_instance.engines.postgres.files.start import ClusterState, is_in_state
from db_instance.engines.postgres.files.wal_records import Record, RecordFilter


async def unsafe_copy(data: DataDirectory, control: Mapping[str, str]) -> str:
    """Describe a copy that recovery would repeat from a source that has changed; empty if there is none.

    Raises NotYet if the WAL cannot be read.
    """
    if not is_in_state(control, ClusterState.IN_ARCHIVE_RECOVERY):  # a shutdown includes a restartpoint
        return ""
    files, records = await ReplayFiles.of(data, control), list[Record]()
    if not await files.segment(files.first_segment):
        raise NotYet(
            "cannot search the WAL for copies of databases: the last checkpoint's segment is missing"
        )
    await files.read_wal(records.append, RecordFilter({wal.COPY_DATABASE}), end=files.recovery_point)
    copies = _Copies(files.recovery_point, {wal.source_and_copy(each)[0].database for each in records})
    if records:
        await files.read_wal(copies.add, copies.filter)
    if not copies.unsafe:
        return ""
    return f"recovery copies the database with OID {min(copies.unsafe).database} again, from files that have changed since"


class _Copies:
    """The copies before the minimum recovery point, and those among them whose source may have changed on the volume."""

    def __init__(self, recovery_point: int, sources: set[int]) -> None:
        kinds = {wal.COPY_DATABASE, wal.DROP_DATABASE, wal.TRUNCATE, *wal.TRANSACTION_ENDS}
        self.filter = RecordFilter(kinds, sources)
        self.unsafe: set[wal.Folder] = set()
        self._recovery_point = recovery_point
        self._sources: dict[wal.Folder, wal.Folder] = {}

    def add(self, record: Record) -> None:
        dropped = wal.dropped_folders(record)
        changed = set[tuple[int, int]](dropped)  # their deletion does not advance the minimum recovery point
        if record.position < self._recovery_point and record.kind != wal.HINT:
            blocks = (*(each.block for each in record.references), *wal.removed_from(record))
            changed.update(block[:2] for block in blocks)
            if record.kind == wal.COPY_DATABASE:
                source, copy = wal.source_and_copy(record)
                self._sources[copy] = source
                self.filter.forget()
            for copy in dropped:
                self._sources.pop(copy, None)
                self.unsafe.discard(copy)
        self.unsafe.update(copy for copy, source in self._sources.items() if source in changed)
