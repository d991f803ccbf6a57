"""A volume mounted for real: what programs, the kernel and a crash do to it."""

import asyncio
import errno
import itertools
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from db_instance.files.file_system import FileSystem
from db_instance.files.free_space import ORPHANS
from db_instance.volume_io import volume_files
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from tests.harness.mounted_volume import MountedVolume, needs_mount
from tests.harness.waiting import wait_until
from volume.errors import CorruptPage
from volume.limits import MIB
from volume_client.volume import Volume

pytestmark = needs_mount

BLOCK: Final = 8192


@pytest.fixture
def mounted(tmp_path: Path) -> Iterator[MountedVolume]:
    with MountedVolume(tmp_path) as volume:
        yield volume


def program(source: str, *arguments: object) -> subprocess.Popen[str]:
    command = [sys.executable, "-uc", source, *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


ABANDON: Final = """
import sys, time
from pathlib import Path
from db_instance.mount import mounting
mounting.mount(Path(sys.argv[1]))
print("mounted")
time.sleep(60)
"""


def test_the_mount_that_a_killed_process_left_is_replaced(tmp_path: Path) -> None:
    home = tmp_path / "a folder"  # the kernel lists it as a\040folder
    folder = home / "mounted"
    with program(ABANDON, folder) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "mounted\n"
        server.kill()
    with pytest.raises(OSError, match=r"not connected") as left_behind:
        os.listdir(folder)
    assert left_behind.value.errno == errno.ENOTCONN
    with MountedVolume(home) as mounted:
        assert os.listdir(mounted.folder) == []
    assert os.listdir(folder) == []


def test_unsynced_writes_are_committed_in_the_background(mounted: MountedVolume) -> None:
    (mounted.folder / "postgresql.conf").write_text("port = 5440\n")
    wait_until(lambda: not mounted.files.tree.dirty_inodes(), timeout_s=20, interval_s=0.01)
    mounted.crash()
    assert (mounted.folder / "postgresql.conf").read_text() == "port = 5440\n"


def test_synced_data_survives_a_crash(mounted: MountedVolume) -> None:
    """As PostgreSQL makes a file durable: under another name at first, then renamed."""
    made, final = mounted.folder / "xlogtemp.1", mounted.folder / "000000010000000000000001"
    with open(made, "wb") as file:
        file.write(b"wal" * 10_000)
        file.flush()
        os.fsync(file)
    made.rename(final)
    folder = os.open(mounted.folder, os.O_RDONLY | os.O_DIRECTORY)
    os.fsync(folder)
    os.close(folder)
    mounted.crash()
    assert os.listdir(mounted.folder) == [final.name]
    assert final.read_bytes() == b"wal" * 10_000


WRITE_IN_HALVES: Final = """
import mmap, os, random, sys
content = open(sys.argv[1], "r+b")
target = os.open(sys.argv[2], os.O_RDWR)
rng = random.Random(int(sys.argv[3]))
print("writing")
while True:
    # The second half's memory is not mapped yet, so the kernel stops there and sends two requests.
    memory = mmap.mmap(content.fileno(), 0, access=mmap.ACCESS_READ)
    start = rng.randrange(1, 250) * 65536 - rng.randrange(1, 8192)
    value = rng.randrange(1, 256)
    content.seek(start)
    content.write(bytes([value]) * 8192)
    content.flush()
    os.pwrite(target, memoryview(memory)[start : start + 8192], rng.randrange(16) * 8192)
"""


async def flush_without_rest(files: VolumeFiles) -> None:
    while True:
        await files.sync_all()
        await asyncio.sleep(0)


def halves_in(table: Path) -> int:
    """Blocks that hold something of two writes."""
    content = table.read_bytes()
    assert len(content) == 16 * BLOCK
    return sum(len(set(content[at : at + BLOCK])) > 1 for at in range(0, len(content), BLOCK))


def has_changed(table: Path, before: bytes) -> bool:
    return table.read_bytes() != before


def test_no_commit_contains_half_a_block(
    mounted: MountedVolume, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program writes whole blocks, the kernel sends halves, and the background flush never rests.

    Then the program is killed, which often leaves half a block in the mounted file; or we crash while it writes.
    """
    (tmp_path / "content").write_bytes(bytes(16 * MIB))
    table = mounted.folder / "table"
    table.write_bytes(bytes(16 * BLOCK))
    halves, write = [], FileSystem.write

    def noting(files: FileSystem, ino: int, offset: int, data: bytes | memoryview) -> None:
        halves.extend([len(data)] * (len(data) % BLOCK != 0))
        write(files, ino, offset, data)

    monkeypatch.setattr(FileSystem, "write", noting)
    for seed in itertools.count():
        flushing = mounted.call(lambda: asyncio.ensure_future(flush_without_rest(mounted.files)))
        with program(WRITE_IN_HALVES, tmp_path / "content", table, seed) as writer:
            assert writer.stdout is not None
            assert writer.stdout.readline() == "writing\n"
            wait_until(partial(has_changed, table, table.read_bytes()), timeout_s=20, interval_s=0.01)
            if seed % 3:
                writer.kill()
                writer.wait()
            mounted.run(mounted.files.sync_all())
            mounted.call(flushing.cancel)
            mounted.crash()
            writer.kill()
        assert not halves_in(table), f"seed {seed}"
        if len(halves) > 9 and seed >= 9:
            break
        assert seed < 100, "the kernel never sent half a block"


SYNC: Final = """
import os, sys
f = open(sys.argv[1], 'wb')
f.write(b'x')
f.flush()
print('syncing')
os.fsync(f)
print('synced')
"""


def wait_for_its_fsync(waiting: subprocess.Popen[str]) -> None:
    """Return once the program SYNC has been blocked in its fsync for a while."""
    assert waiting.stdout is not None
    assert waiting.stdout.readline() == "syncing\n"
    with pytest.raises(subprocess.TimeoutExpired):
        waiting.wait(0.5)


def test_without_a_quorum_fsync_waits_and_the_mount_still_closes(mounted: MountedVolume) -> None:
    mounted.call(mounted.storage.lose_the_write_quorum)
    with program(SYNC, mounted.folder / "wal") as waiting:
        wait_for_its_fsync(waiting)
        waiting.kill()
        with pytest.raises(subprocess.TimeoutExpired):
            waiting.wait(0.5)  # the kernel keeps it until its request has an answer
        began_s = time.monotonic()
        mounted.run(mounted.mount.close())
        assert waiting.wait(5) < 0
        assert time.monotonic() - began_s < 5
        assert waiting.stdout is not None
        assert not waiting.stdout.read()
    mounted.call(mounted.storage.heal)
    mounted.crash()


def test_fsync_continues_when_the_quorum_is_back(mounted: MountedVolume) -> None:
    mounted.call(mounted.storage.lose_the_write_quorum)
    with program(SYNC, mounted.folder / "wal") as waiting:
        wait_for_its_fsync(waiting)
        mounted.call(mounted.storage.heal)
        assert waiting.wait(20) == 0
    mounted.crash()
    assert (mounted.folder / "wal").read_bytes() == b"x"


@pytest.mark.parametrize("error", [ZeroDivisionError(), CorruptPage("no copy is left")], ids=repr)
def test_an_internal_error_fails_only_one_request(
    mounted: MountedVolume, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    (mounted.folder / "a").write_text("still here")

    def fail(*_: object) -> int:
        raise error

    monkeypatch.setattr(mounted.files.tree, "seek", fail)
    with open(mounted.folder / "a") as file:
        with pytest.raises(OSError, match="Input/output") as refused:
            os.lseek(file.fileno(), 0, os.SEEK_HOLE)
        assert refused.value.errno == errno.EIO
        assert file.read() == "still here"


def test_full_disks_refuse_tables_that_grow_and_nothing_else(
    mounted: MountedVolume, monkeypatch: pytest.MonkeyPatch
) -> None:
    (mounted.folder / "pg_wal").mkdir()
    (mounted.folder / "base/5").mkdir(parents=True)
    table, wal = mounted.folder / "base/5/16384", mounted.folder / "pg_wal/000000010000000000000001"
    table.write_bytes(bytes(BLOCK))
    wal.write_bytes(bytes(BLOCK))
    monkeypatch.setattr(Volume, "lacks_room", True)
    table.write_bytes(bytes(2 * BLOCK))  # PostgreSQL recovers
    table.write_bytes(bytes(BLOCK))
    mounted.mount.refuses_growth = True
    with open(table, "r+b", buffering=0) as file:
        assert file.write(b"x" * BLOCK) == BLOCK
        with pytest.raises(OSError, match="No space") as refused:
            file.write(b"x")
        assert refused.value.errno == errno.ENOSPC
        with pytest.raises(OSError, match="No space"):
            os.posix_fallocate(file.fileno(), 0, 2 * BLOCK)
        os.fsync(file)
    with open(wal, "ab") as file:
        file.write(bytes(BLOCK))
    (mounted.folder / "postmaster.pid").write_text("1")
    (mounted.folder / "base/5/pg_internal.init.7").write_text("for each new connection")
    monkeypatch.undo()
    table.write_bytes(bytes(2 * BLOCK))


def test_writers_wait_for_the_background_flush_and_wal_does_not(
    mounted: MountedVolume, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each write here ends inside a block, which the flush must leave out each time."""
    monkeypatch.setattr(volume_files, "_DIRTY_BYTES_MAX", MIB // 2)
    (mounted.folder / "pg_wal").mkdir()
    content = os.urandom(4 * MIB)
    with open(mounted.folder / "table", "wb", buffering=0) as table:
        for at in range(0, len(content), 50_000):
            table.write(content[at : at + 50_000])
            assert mounted.files.tree.dirty_bytes < MIB
    mounted.call(mounted.storage.lose_the_write_quorum)
    (mounted.folder / "pg_wal/000000010000000000000001").write_bytes(content)
    mounted.call(mounted.storage.heal)
    mounted.reopen()
    assert (mounted.folder / "table").read_bytes() == content


def test_no_link_leads_out_of_the_volume(mounted: MountedVolume) -> None:
    """PostgreSQL would keep a tablespace there, on the disk of one machine."""
    with pytest.raises(PermissionError):
        (mounted.folder / "tablespace").symlink_to("/tmp")


def test_a_large_directory_can_be_emptied_while_it_is_read(mounted: MountedVolume) -> None:
    folder = mounted.folder / "many"
    folder.mkdir()
    for number in range(1000):
        (folder / f"file with a long name {number}").touch()
    mounted.reopen()
    with os.scandir(folder) as entries:
        for entry in entries:
            os.unlink(entry)
    folder.rmdir()


def test_a_deleted_file_lives_until_it_is_closed(mounted: MountedVolume) -> None:
    with open(mounted.folder / "a", "w+b") as file:
        file.write(b"x" * MIB)
        (mounted.folder / "a").unlink()
        file.seek(0)
        assert file.read() == b"x" * MIB
        assert len(mounted.files.tree.names.entries(ORPHANS)) == 1
    wait_until(lambda: not mounted.files.tree.names.entries(ORPHANS), timeout_s=20, interval_s=0.01)


@pytest.mark.parametrize("cache_bytes", [0, 64 * MIB])
def test_a_file_larger_than_the_memory(tmp_path: Path, cache_bytes: int) -> None:
    content = b"".join(number.to_bytes(8, "big") for number in range(MIB))
    with MountedVolume(tmp_path, cache_bytes) as mounted:
        (mounted.folder / "large").write_bytes(content)
        mounted.reopen()
        assert (mounted.folder / "large").read_bytes() == content


def test_which_times_an_operation_changes(mounted: MountedVolume) -> None:
    folder = mounted.folder
    (folder / "a").touch()

    def changed(path: Path, operation: Callable[[], object]) -> set[str]:
        before = path.stat()
        operation()
        after = path.stat()
        names = ("st_atime_ns", "st_mtime_ns", "st_ctime_ns")
        return {name[3:8] for name in names if getattr(before, name) != getattr(after, name)}

    assert changed(folder / "a", lambda: (folder / "a").write_text("x")) == {"mtime", "ctime"}
    assert changed(folder / "a", lambda: (folder / "a").chmod(0o600)) == {"ctime"}
    assert changed(folder / "a", lambda: os.link(folder / "a", folder / "b")) == {"ctime"}
    assert changed(folder, lambda: (folder / "b").unlink()) == {"mtime", "ctime"}
    assert changed(folder / "a", lambda: (folder / "a").read_text()) == set()


def test_a_directory_is_copied_to_the_volume_without_the_kernel(
    mounted: MountedVolume, tmp_path: Path
) -> None:
    source = tmp_path / "source"
    (source / "below").mkdir(parents=True, mode=0o750)
    content = b"a" + bytes(3 * BLOCK * 16) + b"b" * BLOCK + bytes(5)
    (source / "below" / "sparse").write_bytes(content)
    (source / "empty").touch(mode=0o600)
    mounted.run(mounted.files.copy_in(source, "copy"))
    copy = mounted.folder / "copy"
    assert sorted(path.relative_to(copy) for path in copy.rglob("*")) == [
        Path("below"),
        Path("below/sparse"),
        Path("empty"),
    ]
    assert (copy / "below" / "sparse").read_bytes() == content
    assert (copy / "below" / "sparse").stat().st_blocks * 512 < len(content)
    assert ((copy / "below").stat().st_mode, (copy / "empty").stat().st_mode) == (0o40750, 0o100600)


def test_local_pages_need_no_unnamed_files_of_the_file_system(mounted: MountedVolume) -> None:
    """Our own mount lacks O_TMPFILE, like overlayfs before Linux 6.10."""
    with pytest.raises(OSError, match="not supported"):
        os.open(mounted.folder, os.O_TMPFILE | os.O_RDWR)
    local = LocalPages(mounted.folder)
    local.put(3, b"page" * 1024)
    assert local.get(3) == b"page" * 1024
    assert os.listdir(mounted.folder) == []
    local.close()


WRITE_AND_WAIT: Final = """
import os, signal, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
for _ in range(100):
    os.write(file, b'x' * 100)
print('written')
signal.pause()
"""


@pytest.fixture
def write_back(tmp_path: Path) -> Iterator[MountedVolume]:
    with MountedVolume(tmp_path, write_back=True) as volume:
        yield volume


def test_cached_writes_are_visible_at_once_and_stored_at_close(write_back: MountedVolume) -> None:
    path = write_back.folder / "postmaster.pid"
    with path.open("wb", buffering=0) as file:
        file.write(b"starting")
        assert path.stat().st_size == 8
        assert write_back.run(write_back.files.read_file(path.name)) == b""
        file.truncate(5)
    assert write_back.run(write_back.files.read_file(path.name)) == b"start"


def test_a_mount_with_dirty_pages_closes(write_back: MountedVolume) -> None:
    with program(WRITE_AND_WAIT, write_back.folder / "wal") as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == "written\n"
        write_back.run(write_back.mount.close())
        writer.kill()
        assert writer.wait(20) < 0
    write_back.crash()


def test_a_cached_write_that_cannot_be_stored_aborts_the_mount(write_back: MountedVolume) -> None:
    os.rmdir(write_back.local_folder)  # temporary tables are stored there
    with suppress(OSError):
        (write_back.folder / "t3_16384").write_bytes(b"x" * 4096 * BLOCK)  # more than stays in memory
    wait_until(write_back.mount.write_back_failed.is_set, timeout_s=20, interval_s=0.01)
    write_back.crash()


def test_the_kernel_frees_a_mount_some_time_after_its_unmount(mounted: MountedVolume) -> None:
    device = mounted.folder.stat().st_dev
    # The kernel removes this directory with the file system. Another mount may then get its name.
    cache = os.open(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}", os.O_RDONLY)
    try:
        mounted.run(mounted.mount.close())
        assert not os.path.ismount(mounted.folder)
        wait_until(lambda: not os.listdir(cache))
    finally:
        os.close(cache)


def test_a_log_is_fetched_ahead_only_when_more_than_its_header_is_read(mounted: MountedVolume) -> None:
    (log := mounted.folder / "pg_wal" / "segment").parent.mkdir()
    log.write_bytes(content := os.urandom(4 * MIB))
    mounted.reopen()
    with log.open("rb", buffering=0) as file:
        assert file.read(512) == content[:512]
        assert _fetched_bytes(mounted) < MIB // 2
        assert os.pread(file.fileno(), 512, MIB) == content[MIB : MIB + 512]
        wait_until(lambda: _fetched_bytes(mounted) >= 3 * MIB)


def _fetched_bytes(mounted: MountedVolume) -> int:
    return mounted.call(mounted.volume.traffic)[0] * 4096
