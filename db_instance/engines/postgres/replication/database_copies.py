"""Keeps a standby from replaying the copy of a database's files a second time.

For CREATE DATABASE ... STRATEGY FILE_COPY and ALTER DATABASE ... SET TABLESPACE, the WAL only says which directory to
copy. A second replay would copy the later state of that directory. A primary excludes that with a checkpoint before
the statement commits, but a standby's restartpoint comes later. So a start on a secondary region's volume is unsafe
until then.
"""

import re
import shlex
from collections.abc import Mapping
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import NotYet
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.start import ClusterState, is_in_state, newest_timeline
from db_instance.engines.postgres.files.wal_files import lsn_bytes, lsn_text

_COPY: Final = re.compile(r"lsn: (\w+/\w+),.* copy dir \d+/(\d+) to \d+/(\d+)")
_ERROR: Final = "pg_waldump: (error|fatal|not found|No such|Permission)"
_AT_END: Final = re.compile(r"could not find a valid record after")
"""pg_waldump also fails if the range has no whole record."""


async def unsafe_copy(data: DataDirectory, binaries: Binaries, control: Mapping[str, str]) -> str:
    """Describe a copy that recovery would repeat from a source that has changed; empty if there is none.

    Raises NotYet if the WAL cannot be read.
    """
    if not is_in_state(control, ClusterState.IN_ARCHIVE_RECOVERY):  # a shutdown includes a restartpoint
        return ""
    redo = lsn_bytes(control["Latest checkpoint's REDO location"])
    records = await _replayed(data, binaries, control, redo, "--rmgr=Database")
    for found in _COPY.finditer(records):
        lsn, source, copy = found.groups()
        if copy != source and re.search(rf"DROP dir.*/{copy}\b", records[found.end() :]):
            continue
        changes = f"| grep -v FPI_FOR_HINT | grep -m1 -E '/{source}/[0-9]|DROP dir.*/{source}( |$)|{_ERROR}'"
        if await _replayed(data, binaries, control, lsn_bytes(lsn), changes):
            return f"recovery copies the database with OID {copy} again, from files that have changed since"
    return ""


async def _replayed(
    data: DataDirectory, binaries: Binaries, control: Mapping[str, str], start: int, selection: str
) -> str:
    """Return pg_waldump's lines for the records from `start` on whose changes may have reached the files."""
    last, end = newest_timeline(control), control["Minimum recovery ending location"]
    switches = [line.split()[:2] for line in (await data.history(last)).splitlines() if line.strip()]
    program = shlex.join([str(binaries.folder / "pg_waldump"), "--path", str(data.path / "pg_wal")])
    lines = ""
    for timeline, until in (*switches, (str(last), end)):
        if start < (stop := lsn_bytes(until)):
            part = f"--timeline={int(timeline)} --start={lsn_text(start)} --end={lsn_text(stop)}"
            lines += _records_in(
                await output_of("sh", text=f"{program} {part} 2>&1 {selection} || true") or ""
            )
            start = stop
    return lines


def _records_in(output: str) -> str:
    for line in output.splitlines():
        if re.search(_ERROR, line) and not _AT_END.search(line):
            raise NotYet(f"cannot search the WAL for copies of databases: {line}")
    return "".join(line for line in output.splitlines(keepends=True) if line.startswith("rmgr:"))
