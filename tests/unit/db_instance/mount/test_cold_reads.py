"""Reads through a real mount, from storage and from the local cache on a real disk."""

import os
import random
from pathlib import Path

import pytest

from db_instance.mount.read_ahead import AHEAD_BYTES_MAX
from runtime.encryption.ciphers import Key
from tests.harness.mounted_volume import MountedVolume, needs_mount
from tests.simulation.sim_cache import until_checked
from volume.limits import GIB, MIB, PAGE_SIZE_BYTES
from volume_client.local import cache
from volume_client.local.encrypted_files import EncryptedCacheFiles
from volume_client.local.files import CacheDirectory

pytestmark = needs_mount

_CONTENT = random.Random(1).randbytes(2 * MIB + 100)


def _read(path: Path, advice: int) -> bytes:
    """With POSIX_FADV_RANDOM the kernel requests each block separately, as it does for reads by key."""
    with path.open("rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        os.posix_fadvise(file.fileno(), 0, 0, advice)
        return b"".join(iter(lambda: file.read(8192), b""))


@pytest.mark.parametrize(
    ("advice", "is_sealed", "is_direct"),
    [
        (os.POSIX_FADV_NORMAL, False, True),
        (os.POSIX_FADV_NORMAL, True, True),
        (os.POSIX_FADV_RANDOM, False, True),
        pytest.param(os.POSIX_FADV_RANDOM, True, True, marks=pytest.mark.long),
        pytest.param(os.POSIX_FADV_NORMAL, False, False, marks=pytest.mark.long),
    ],
)
def test_a_flipped_bit_in_the_local_cache_is_read_from_storage(
    tmp_path: Path, advice: int, is_sealed: bool, is_direct: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cache, "FREE_BYTES_MIN", 0)
    monkeypatch.setattr(cache, "_WRITE_DELAY_S", 0)
    with MountedVolume(tmp_path, cache_bytes=0) as mounted:
        (table := mounted.folder / "table").write_bytes(_CONTENT)
        mounted.reopen()
        files = CacheDirectory(tmp_path / "cache")
        if not is_direct:
            files._direct._kernel = None
        local = cache.LocalCache(EncryptedCacheFiles(files, Key.random()) if is_sealed else files, GIB)
        mounted.call(lambda: mounted.volume.use(local))
        mounted.run(until_checked(local))
        assert _read(table, advice) == _CONTENT
        mounted.run(local._write())
        os.fsync(files._pages)
        from_storage = mounted.volume.traffic()[0]
        assert _read(table, advice) == _CONTENT
        assert local.hits >= 0.9 * len(_CONTENT) / PAGE_SIZE_BYTES  # the last few pages are still in memory
        assert mounted.volume.traffic()[0] == from_storage

        at = os.fstat(files._pages).st_size - MIB
        os.pwrite(files._pages, bytes([os.pread(files._pages, 1, at)[0] ^ 1]), at)
        os.fsync(files._pages)
        assert _read(table, advice) == _CONTENT
        assert mounted.volume.traffic()[0] > from_storage


@pytest.mark.skipif(not os.access("/sys/class/bdi", os.W_OK), reason="needs root and a writable /sys")
def test_the_kernel_reads_far_ahead(tmp_path: Path) -> None:
    with MountedVolume(tmp_path / "a b") as mounted:
        device = os.stat(mounted.folder).st_dev
        setting = Path(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}/read_ahead_kb")
        assert int(setting.read_text()) * 1024 == AHEAD_BYTES_MAX
