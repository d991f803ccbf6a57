"""Reads through a real mount that the fast path sends to real storage nodes, over loopback."""

import mmap
import os
import random
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from db_instance.engines.mysql.files.file_names import FILE_NAMES as MYSQL_NAMES
from db_instance.engines.postgres.files import wal_files
from db_instance.fast_path.native_commit import HAS_FAST_PATH
from db_instance.mount.server import Mount
from db_instance.overlay.rebase import evict_from_kernel, rebase
from db_instance.overlay.store import LocalOverlay
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.encryption.ciphers import Key
from runtime.rpc.socket_transport import SocketTransport
from tests.harness import tls_peers
from tests.harness.mounted_volume import MountedVolume, needs_mount
from tests.harness.waiting import wait_until
from tests.simulation.sim_cache import until_checked
from volume.limits import GIB, KIB, MIB, PAGE_SIZE_BYTES
from volume_client.local import cache
from volume_client.local.encrypted_files import EncryptedCacheFiles
from volume_client.local.files import CacheDirectory

pytestmark = [needs_mount, pytest.mark.skipif(not HAS_FAST_PATH, reason="no C extensions")]

_BLOCK = 16 * KIB
_BYTES = 2 * MIB
_POSTGRES_TABLE = "data/base/1/16384"


class _Table:
    """A file of random blocks, and what it must contain."""

    def __init__(self, path: Path) -> None:
        self.path, self._rng = path, random.Random(1)
        self.content = bytearray().join(self._new_block() for _ in range(_BYTES // _BLOCK))
        path.parent.mkdir(parents=True)
        path.write_bytes(self.content)

    def _new_block(self) -> bytes:
        return self._rng.randbytes(64) * (_BLOCK // 64)

    def rewrite(self, blocks: int, *, syncs: bool = True) -> None:
        with self.path.open("r+b", buffering=0) as file:
            for at in self._rng.sample(range(0, _BYTES, _BLOCK), blocks):
                self.content[at : at + _BLOCK] = block = self._new_block()
                os.pwrite(file.fileno(), block, at)
            if syncs:
                os.fsync(file.fileno())

    def check(self, size: int = _BLOCK, flags: int = 0) -> None:
        """Read all of it in pieces of this size, in random order, past the kernel's cache."""
        with open(os.open(self.path, os.O_RDONLY | flags), "rb") as file, mmap.mmap(-1, size) as piece:
            for advice in os.POSIX_FADV_DONTNEED, os.POSIX_FADV_RANDOM:
                os.posix_fadvise(file.fileno(), 0, 0, advice)
            for at in self._rng.sample(range(0, _BYTES, size), _BYTES // size):
                assert os.preadv(file.fileno(), [piece], at) == size
                assert (piece[:] == self.content[at : at + size]) is True, f"wrong content at {at}"

    def check_on_the_fast_path(self, mounted: MountedVolume, files: VolumeFiles, **how) -> None:
        """Connections open in the background, so the first reads take the general path."""
        before = files.remote_reads

        def has_read() -> bool:
            self.check(**how)
            mounted.call(mounted.mount.take_back_reads)
            return files.remote_reads > before

        wait_until(has_read, "a read on the fast path", interval_s=0.01)


@pytest.mark.parametrize("engine", ["postgres", "mysql with TLS and O_DIRECT"])
def test_a_writer_reads_the_newest_content(tmp_path, engine):
    is_mysql = engine != "postgres"
    tls = tls_peers.World(tmp_path, None).machine("m") if is_mysql else None
    names, flags = ({"file_names": MYSQL_NAMES}, os.O_DIRECT) if is_mysql else ({}, 0)
    with MountedVolume(tmp_path, cache_bytes=256 * KIB, sockets=SocketTransport(tls), **names) as mounted:
        table = _Table(mounted.folder / ("data/db/t.ibd" if is_mysql else _POSTGRES_TABLE))
        mounted.reopen()
        for size in _BLOCK, MIB, 256 * KIB:
            table.check_on_the_fast_path(mounted, mounted.files, size=size, flags=flags)
            table.rewrite(20)
            table.rewrite(5, syncs=False)
        assert mounted.volume.traffic()[0] >= 2 * _BYTES // PAGE_SIZE_BYTES
        for node in "s1", "s2":
            mounted.run(mounted.storage.servers.pop(node).stop())
        table.check_on_the_fast_path(mounted, mounted.files, flags=flags)


def test_fetched_pages_enter_an_encrypted_local_cache(tmp_path, monkeypatch):
    monkeypatch.setattr(cache, "FREE_BYTES_MIN", 0)
    with MountedVolume(tmp_path, cache_bytes=0, sockets=SocketTransport()) as mounted:
        table = _Table(mounted.folder / _POSTGRES_TABLE)
        mounted.reopen()
        mounted.mount.fills_cache = False
        table.check_on_the_fast_path(mounted, mounted.files)
        local = cache.LocalCache(EncryptedCacheFiles(CacheDirectory(tmp_path / "cache"), Key.random()), GIB)
        mounted.call(lambda: mounted.volume.use(local))
        mounted.run(until_checked(local))
        table.check(256 * KIB)
        mounted.call(mounted.mount.take_back_reads)
        assert local.size_bytes >= _BYTES // 2 and local.misses >= _BYTES // 2 // PAGE_SIZE_BYTES
        wait_until(lambda: table.check() or local.hits, "a hit of the local cache")


@contextmanager
def _reader(mounted, folder):
    """Yield the overlay, the files and the mount of a reader of the writer's current state."""
    clock = mounted.storage.clock
    overlay = LocalOverlay(
        mounted.run(mounted.storage.open_snapshot(mounted.volume)), mounted.local_folder, encrypted=True
    )
    files = VolumeFiles(overlay, clock, LocalPages(mounted.local_folder), mounted.files.tree.file_names)
    mounted.run(files.open(os.getuid(), os.getgid()))
    with ExitStack() as stack:
        stack.callback(overlay.close)
        stack.callback(lambda: mounted.run(overlay.snapshot.close()))
        mount = mounted.call(lambda: Mount(folder, files, clock, 0, write_back=True))
        stack.callback(lambda: mounted.run(mount.close()))
        yield overlay, files, mount


def _rebase(mounted, overlay, files, mount):
    async def evict(stale):
        mount.take_back_reads()
        await evict_from_kernel(mount.folder, stale)

    async def move():
        await mounted.files.flush()
        old, new = overlay.snapshot, await mounted.storage.open_snapshot(mounted.volume)
        with overlay.marked():
            await rebase(
                files, overlay, new, evict, mounted.storage.clock, await new.pages_changed_since(old)
            )
        await old.close()

    mounted.run(move())


def test_a_reader_reads_its_snapshot_and_its_overlay_before_and_after_a_rebase(tmp_path):
    with MountedVolume(tmp_path, sockets=SocketTransport()) as mounted:
        table = _Table(mounted.folder / _POSTGRES_TABLE)
        mounted.run(mounted.files.flush())
        with _reader(mounted, tmp_path / "reader") as (overlay, files, mount):
            old_content = table.content.copy()
            table.rewrite(60)
            new_content, table.content, table.path = (
                table.content,
                old_content,
                mount.folder / _POSTGRES_TABLE,
            )
            table.check_on_the_fast_path(mounted, files)
            _rebase(mounted, overlay, files, mount)
            table.content = new_content
            table.check_on_the_fast_path(mounted, files)
            table.rewrite(10)
            table.check_on_the_fast_path(mounted, files, size=MIB)
            overlay.limit_memory(MIB)
            table.rewrite(10)
            for size in _BLOCK, MIB:
                table.check_on_the_fast_path(mounted, files, size=size)


def test_a_rebase_copies_no_recycled_wal(tmp_path):
    content = wal_files.PAGE.pack(MIB, 0).ljust(MIB, b"w")
    current, recycled = (f"data/pg_wal/{1:08X}{number:016X}" for number in (1, 2))
    with MountedVolume(tmp_path, sockets=SocketTransport()) as mounted:
        (mounted.folder / "data/pg_wal/archive_status").mkdir(parents=True)
        for name in current, recycled:
            (mounted.folder / name).write_bytes(content)
        mounted.run(mounted.files.flush())
        with _reader(mounted, tmp_path / "reader") as (overlay, files, mount):
            _rebase(mounted, overlay, files, mount)
            assert overlay.size_bytes < 1.5 * MIB
            assert (mount.folder / current).read_bytes() == content


def test_a_rebase_evicts_only_the_blocks_that_may_differ(tmp_path):
    other = _POSTGRES_TABLE.replace("/1/", "/2/")
    with MountedVolume(tmp_path, sockets=SocketTransport()) as mounted:
        table, unchanged = _Table(mounted.folder / _POSTGRES_TABLE), _Table(mounted.folder / other)
        mounted.run(mounted.files.flush())
        with _reader(mounted, tmp_path / "reader") as (overlay, files, mount):
            for name in _POSTGRES_TABLE, other:
                (mount.folder / name).read_bytes()
            with (mount.folder / _POSTGRES_TABLE).open("r+b", buffering=0) as file:
                file.write(b"the reader's own hint bits")
                os.fsync(file.fileno())
            table.rewrite(5)
            _rebase(mounted, overlay, files, mount)
            before = overlay.traffic()[0]
            assert ((mount.folder / _POSTGRES_TABLE).read_bytes() == table.content) is True
            assert ((mount.folder / other).read_bytes() == unchanged.content) is True
            mounted.call(mount.take_back_reads)
            assert overlay.traffic()[0] - before < 2 * _BYTES // PAGE_SIZE_BYTES


def test_a_rebase_reads_only_the_inodes_that_have_changed_since_the_last_one(tmp_path):
    with MountedVolume(tmp_path, sockets=SocketTransport()) as mounted:
        (folder := mounted.folder / "data/base/1").mkdir(parents=True)
        for number in range(50):
            (folder / str(number)).write_bytes(b"t" * _BLOCK)
        mounted.run(mounted.files.flush())
        with _reader(mounted, tmp_path / "reader") as (overlay, files, mount):
            _rebase(mounted, overlay, files, mount)
            assert overlay.snapshot.traffic()[0] >= 50
            (folder / "7").write_bytes(b"n" * _BLOCK)
            _rebase(mounted, overlay, files, mount)
            assert overlay.snapshot.traffic()[0] < 25
            assert (mount.folder / "data/base/1/7").read_bytes() == b"n" * _BLOCK
