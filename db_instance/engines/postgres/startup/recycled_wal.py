"""Deletes the WAL segments that a source has renamed for reuse. They keep their old records until they are overwritten."""

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.wal_files import PAGE, is_recycled, segments_in


async def delete_recycled_wal(data: DataDirectory, segment_bytes: int) -> None:
    """Call this while no server runs. Recovery ends before the first of these segments, so it needs none."""
    if (names := await output_of("ls", data.path / "pg_wal")) is None:
        raise EngineError(f"delete recycled WAL: `ls` cannot read {data.path}/pg_wal")
    unused = []
    for name in segments_in(names.split(), segment_bytes).values():
        head = await data.read(f"pg_wal/{name}", range(PAGE.size))
        if is_recycled(name.encode(), segment_bytes, head):
            unused.append(name)
    await data.run(f"cd pg_wal && rm -f {' '.join(unused)} && sync .")
