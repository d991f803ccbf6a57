"""A volume at its size limit, which is lowered from 128 TiB to a few MiB."""

import asyncio
from pathlib import Path

import psycopg
import pytest

from db_instance.files import free_space, temporary_file
from db_instance.mount import server
from db_instance.volume_io import volume_files
from tests.harness.engine_host import EngineHost
from tests.harness.mounted_volume import MountedVolume, needs_mount
from volume.limits import MIB, PAGE_SIZE_BYTES

pytestmark = needs_mount


def _scale_down(monkeypatch: pytest.MonkeyPatch, size_mib: int, reserve_mib: int) -> None:
    for module in (free_space, temporary_file, volume_files):
        monkeypatch.setattr(module, "TEMPORARY_FIRST", size_mib * MIB // PAGE_SIZE_BYTES)
    monkeypatch.setattr(server, "VOLUME_RESERVE_BYTES", reserve_mib * MIB)


def test_tables_stop_growing_first_and_no_file_exceeds_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _scale_down(monkeypatch, size_mib=16, reserve_mib=10)
    with MountedVolume(tmp_path) as mounted:
        mounted.mount.refuses_growth = True
        table, wal = mounted.folder / "base/16384", mounted.folder / "pg_wal/1"
        for file in (table, wal):
            file.parent.mkdir()
            with pytest.raises(OSError, match="No space"):
                file.write_bytes(b"x" * 17 * MIB)
        sizes = {file: file.stat().st_size for file in (table, wal)}
        assert all(MIB <= size <= 10 * MIB for size in sizes.values())
        mounted.reopen()
        mounted.mount.refuses_growth = True
        for file, size in sizes.items():
            assert file.read_bytes().count(b"x") == size
            file.unlink()
        mounted.reopen()
        mounted.mount.refuses_growth = True
        table.write_bytes(b"y" * MIB)


@pytest.mark.long
async def test_a_statement_fails_and_postgresql_continues(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _scale_down(monkeypatch, size_mib=200, reserve_mib=130)
    fill = "INSERT INTO {} SELECT repeat('x', 1000) FROM generate_series(1, {})"
    with MountedVolume(tmp_path) as mounted:
        async with EngineHost(tmp_path) as host:
            host.volume = mounted.folder
            await host.start(shared_buffers="2MB")
            await host.sql("CREATE TABLE kept AS SELECT 'a' AS a; CREATE UNLOGGED TABLE large (a text)")
            await asyncio.to_thread(mounted.run, mounted.files.sync_all())
            mounted.mount.refuses_growth = True
            with pytest.raises(psycopg.errors.DiskFull, match="could not extend file"):
                await host.sql(fill.format("large", 200_000))
            for statement in ("UPDATE kept SET a = 'b'", "CHECKPOINT", "DROP TABLE large", "CHECKPOINT"):
                await host.sql(statement)
            await asyncio.to_thread(mounted.run, mounted.files.sync_all())
            await host.sql(fill.format("kept", 1000))
            assert await host.sql("SELECT min(a), count(*) FROM kept") == [("b", 1001)]
