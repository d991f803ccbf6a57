"""A real mount continues to answer while the instance's disk stalls."""

import os
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.states import CacheState
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.disks import disks, needs_disks
from tests.harness.mounted_volume import MountedVolume, needs_mount
from tests.harness.waiting import wait_until
from tests.simulation.sim_cache import until_checked
from volume.limits import GIB, KIB, MIB
from volume_client.local.cache import LocalCache
from volume_client.local.files import CacheDirectory

pytestmark = [needs_mount, needs_disks]

_CONTENT = random.Random(1).randbytes(MIB)
_STALL_S_MAX = 40


@pytest.fixture
def disk(tmp_path):
    (folder := tmp_path / "disk").mkdir()
    with disks([folder]) as (disk,):
        # A pool's thread that an earlier test has started is outside the disk's mount namespace.
        (tmp_path / "local").symlink_to(f"/proc/{threading.get_native_id()}/root{folder}")
        # New files inherit synchronous writes. Whether a buffered write waits depends on the kernel's caches.
        subprocess.run(["chattr", "+S", folder], check=True)
        yield disk


@pytest.fixture
def mounted(disk, tmp_path):
    with MountedVolume(tmp_path, cache_bytes=0, sockets=SocketTransport()) as mounted:
        (mounted.folder / "data/base/1").mkdir(parents=True)
        yield mounted


def _evict(fd):
    os.fsync(fd)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def _read(path, size=256 * KIB):
    with path.open("rb", buffering=0) as file:
        _evict(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        return b"".join(iter(lambda: file.read(size), b""))


@pytest.mark.parametrize("read_bytes", [8 * KIB, 256 * KIB])
def test_commits_and_reads_do_without_the_local_cache(disk, mounted, read_bytes):
    (table := mounted.folder / "data/base/1/16384").write_bytes(_CONTENT)
    mounted.reopen()
    local = LocalCache(files := CacheDirectory(mounted.local_folder / "cache"), GIB)
    mounted.call(lambda: mounted.volume.use(local))
    mounted.run(until_checked(local))
    wait_until(lambda: _read(table) and local.size_bytes >= MIB)
    mounted.run(local._write())
    _evict(files.lent.fd)
    with disk.stalled(_STALL_S_MAX):
        wait_until(lambda: disk.is_queue_full)
        with table.open("r+b", buffering=0) as file:
            os.pwrite(file.fileno(), block := b"x" * 8 * KIB, MIB - len(block))
            os.fsync(file.fileno())
        assert _read(table, read_bytes) == _CONTENT[: -len(block)] + block
        assert local.state is CacheState.PAUSED and disk.is_queue_full
    for fd in files.lent.fd, files._direct.fd:  # an instance keeps them until it exits
        with open(os.devnull) as nothing:
            os.dup2(nothing.fileno(), fd)


def test_a_temporary_table_waits_alone(disk, mounted):
    temporary, table = (mounted.folder / "data/base/1" / name for name in ("t3_16385", "16384"))
    content = random.Random(2).randbytes(16 * MIB)
    with ThreadPoolExecutor() as threads, disk.stalled(_STALL_S_MAX):
        wait_until(lambda: disk.is_queue_full)
        writing = threads.submit(temporary.write_bytes, content)
        wait_until(lambda: mounted.files.temporary.is_full or writing.done())
        table.write_bytes(_CONTENT)
        assert _read(table) == _CONTENT
        assert disk.is_queue_full and not writing.done()
    assert _read(temporary) == content
    assert os.fstat(mounted._local.file.fd).st_dev == disk.device.stat().st_rdev
