"""Discards the end of a temporary clone's WAL, so that its recovery stops between two commit records.

The position must not precede what the source had flushed: PostgreSQL writes nothing to its other files that depends
on later WAL. So the result is what a crash during the last flush would have left.
"""

from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_files import segments_in

_DONE: Final = "wal-cut"
"""A marker file with the position. Once a server has run, the WAL there is the clone's own."""


async def cut_wal(data: DataDirectory, segment_bytes: int, position: int) -> None:
    """Call this before the first start. It may be interrupted and repeated."""
    if await data.read_marker(_DONE) == str(position):
        return
    if (names := await output_of("ls", data.path / "pg_wal")) is None:
        raise EngineError(f"cut the WAL: `ls` cannot read {data.path}/pg_wal")
    steps = ["cd pg_wal"]
    for start, name in segments_in(names.split(), segment_bytes).items():
        if start.offset > position:
            steps.append(f"rm {name}")
        elif (kept := position - start.offset) < segment_bytes:
            steps += [
                f"truncate --size={kept} {name}",
                f"truncate --size={segment_bytes} {name}",
                f"sync {name}",
            ]
    await data.run(" && ".join([*steps, "sync ."]))
    await data.write_marker(_DONE, str(position))
