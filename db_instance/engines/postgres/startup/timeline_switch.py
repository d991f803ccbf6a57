"""Deletes the first WAL segment of a timeline that a standby had only begun to receive.

When its primary begins a timeline, a standby streams the current segment again from its start, into a new file. Recovery
prefers that file to the older timeline's. If it is unfinished and the primary is gone, recovery therefore waits for its
checkpoint forever, or ends before commits that the standby had already received.
"""

from collections.abc import Mapping

from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.replay_files import ReplayFiles
from db_instance.engines.postgres.files.start import was_standby
from db_instance.engines.postgres.files.wal_files import WalPosition, segment_name


async def delete_unfinished_segments(data: DataDirectory, control: Mapping[str, str]) -> None:
    """Call this before anything reads the WAL. A file is deleted only if an older one has all of its bytes."""
    if not was_standby(control):
        return
    files = await ReplayFiles.of(data, control)
    size = files.segment_bytes
    for timeline, begin, _ in files.timelines:
        if (start := begin - begin % size) == begin or start < files.first_segment:
            continue
        name = f"pg_wal/{segment_name(WalPosition(timeline, start), size)}"
        if segment := await data.read(name):
            older = await files.segment(start, older_than=timeline)
            if older and older.startswith(segment.rstrip(b"\0")):
                await data.run(f"rm {name}")
