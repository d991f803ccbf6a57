"""On every file system, pages that the kernel holds are read at once, and a commit waits for no others."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.tools import lacks
from volume.limits import MIB, PAGE_SIZE_BYTES
from volume_client.local.files import CacheDirectory
from volume_client.local.index import CacheIndex
from volume_client.local.old_versions import read_versions

_MOUNTS = {
    "tmpfs": "mount -t tmpfs none disk",
    "overlay": "mkdir low up work && mount -t overlay none -o lowerdir=low,upperdir=up,workdir=work disk",
    "xfs": "truncate -s 400M image && mkfs.xfs -q image && mount image disk",
    "btrfs": "truncate -s 400M image && mkfs.btrfs -q image && mount image disk",
}


async def _read_in(folder: Path, has_disk: bool) -> None:
    versions = {page: (page, random.Random(page).randbytes(PAGE_SIZE_BYTES)) for page in range(1, 100)}
    files, index = CacheDirectory(folder / "cache"), CacheIndex(MIB // PAGE_SIZE_BYTES)
    await files.open()
    await files.write(index.admit_each(versions))
    lent, second = index.lend()._replace(file=files.lent), (2 * PAGE_SIZE_BYTES, PAGE_SIZE_BYTES)
    assert read_versions(versions, index, lent, files.read_now) == versions
    assert files.read_now(*second) == versions[2][1]
    if has_disk:
        os.fsync(files.lent.fd)
        os.posix_fadvise(files.lent.fd, 0, 0, os.POSIX_FADV_DONTNEED)
        assert not files.read_now(*second) and not read_versions([2], index, lent, files.read_now)
    assert await files.read(*second) == versions[2][1]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(
    "kind", ["tmpfs", "overlay", *(pytest.param(each, marks=pytest.mark.long) for each in ("xfs", "btrfs"))]
)
def test_reads_without_waiting(tmp_path: Path, kind: str) -> None:
    (tmp_path / "disk").mkdir()
    if "mkfs" in _MOUNTS[kind] and lacks(f"mkfs.{kind}"):
        pytest.skip(f"needs mkfs.{kind}")
    has_disk = kind != "tmpfs" and b"tmpfs" not in subprocess.check_output(["stat", "-fc%T", tmp_path])
    program = f"import asyncio; from {__name__} import Path, _read_in as f; asyncio.run(f(Path('disk'), {has_disk}))"
    done = subprocess.run(
        ["unshare", "-m", "sh", "-c", f'{_MOUNTS[kind]} && exec "$0" -c "$1"', sys.executable, program],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": os.pathsep.join([str(Path(__file__).parents[4]), *sys.path])},
        capture_output=True,
        text=True,
    )
    if done.stderr.startswith(("unshare:", "mount:")):
        pytest.skip(done.stderr)
    assert not done.returncode, done.stderr
