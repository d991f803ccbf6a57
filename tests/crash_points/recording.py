"""Runs MySQL on the real mount and file system, and records every commit in memory.

There is no background flush, so each page stays uncommitted for as long as the commit order allows.
"""

import stat
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from db_instance.engines.mysql.binaries import MysqlBinaries
from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.engines.mysql.server import Mysql
from db_instance.files import ROOT, FileSystem
from db_instance.files.file_names import FileNames
from db_instance.mount.server import Mount
from db_instance.scratch import MemoryStore
from db_instance.served_files import served_files
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.clock import RealClock
from tests.harness.engine_host import EngineHost, nothing
from volume.limits import MIB

SETTINGS: Final = {
    "innodb_buffer_pool_size": "5M",
    "innodb_log_buffer_size": "1M",
    "innodb_redo_log_capacity": "16M",
    "innodb_purge_rseg_truncate_frequency": "1",
    # Few background writes, so that the history decides which pages are written.
    "innodb_adaptive_flushing_lwm": "70",
    "innodb_idle_flush_pct": "0",
    "innodb_max_dirty_pages_pct_lwm": "0",
    "innodb_stats_persistent": "OFF",
}


class Commit(NamedTuple):
    """One commit of the volume."""

    pages: dict[int, bytes]
    overtakes: bool
    """True if it has left out earlier logged writes."""


class RecordingStore(MemoryStore):
    """A volume in memory that keeps its commits."""

    def __init__(self) -> None:
        super().__init__()
        self.commits: list[Commit] = []
        self.overtakes: Callable[[], bool] = lambda: False

    def commit(self, pages, keep=()):
        if changed := {page: data for page, data in pages.items() if data != self.get(page)}:
            self.commits.append(Commit(changed, self.overtakes()))
        return super().commit(pages)


@asynccontextmanager
async def recorded_server(
    folder: Path, binaries: MysqlBinaries, store: RecordingStore, file_names: FileNames
) -> AsyncIterator[tuple[Mysql, VolumeFiles]]:
    clock = RealClock()
    async with (
        EngineHost(folder) as host,
        served_files(store, folder, clock, 64 * MIB, file_names, Mount) as served,
    ):
        served.flushing.cancel()
        host.renewing.cancel()
        host.lease.until_s = clock.monotonic() + 3600  # a busy machine must not end the history
        files, order = served.files, served.files.tree.order
        store.overtakes = order.has_logged_writes
        env = replace(
            host.place,
            read=files.read_file,
            copy_in=files.copy_in,
            make_durable=files.flush,
            indexes=order.indexes,
        )
        host.engine = engine = Mysql(env, binaries, SETTINGS, clock)
        try:
            await engine.initialise()
            await engine.start(nothing)
            await engine.ready()
            yield engine, files
        finally:
            engine.kill()


def export(store: MemoryStore, folder: Path) -> None:
    """Write the committed data directory to a new local one."""
    tree = FileSystem(store, lambda: 0, lambda: store.vdl, FILE_NAMES)
    for path, ino in _files_below(tree, tree.names.lookup(ROOT, b"data"), folder):
        size = tree.attributes(ino).size
        with path.open("wb") as file:
            file.truncate(size)
            for at in range(0, size, MIB):
                if tree.runs_in(ino, at, MIB):
                    file.seek(at)
                    file.write(tree.read(ino, at, MIB))


def _files_below(tree: FileSystem, parent: int, folder: Path) -> Iterator[tuple[Path, int]]:
    folder.mkdir()
    for name, ino, mode in tree.names.entries(parent):
        if stat.S_ISDIR(mode):
            yield from _files_below(tree, ino, folder / name.decode())
        else:
            yield folder / name.decode(), ino
