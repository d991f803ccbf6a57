"""The test machines' disks, and a deployment on which they stall."""

import subprocess
import sys
from pathlib import Path

import pytest

from cluster.engine import EngineName
from runtime.installation import IMPORT_ROOT
from tests.harness.disks import CLOUD_DISK, disks, needs_disks
from tests.harness.hosts import needs_root
from tests.harness.waiting import wait_until
from volume.limits import MIB

pytestmark = needs_disks

_STALL_AND_WAIT = """
import pathlib, sys
from tests.harness.disks import disks
with disks([pathlib.Path(sys.argv[1])]) as (disk,), disk.stalled():
    print(disk.device.name, flush=True)
    input()
"""


def test_a_disk_counts_its_requests(tmp_path):
    with disks([tmp_path], CLOUD_DISK) as (disk,):
        before = disk.counters()
        subprocess.run(f"dd if={disk.device} of=/dev/null iflag=direct bs=64k count=16".split(), check=True)
        wait_until(lambda: disk.counters().since(before).reads >= 16)  # the kernel wakes `dd` first
        assert disk.counters().since(before)[:2] == (16, MIB)
    assert not list(tmp_path.iterdir())


def test_a_deleted_file_frees_its_part_of_the_image(tmp_path):
    with disks([tmp_path]) as (disk,):

        def used_bytes():
            subprocess.run(["sync", "--file-system", tmp_path], check=True)
            return disk.image_bytes

        (file := tmp_path / "file").write_bytes(b"x" * 64 * MIB)
        before = used_bytes()
        file.unlink()
        wait_until(lambda: used_bytes() < before - 60 * MIB, "the discard")


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_stalled_disk_is_private_and_goes_with_its_process(tmp_path, is_killed):
    words = [sys.executable, "-c", _STALL_AND_WAIT, tmp_path]
    with subprocess.Popen(
        words, cwd=IMPORT_ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as test:
        attached = Path("/sys/block", test.stdout.readline().strip(), "loop")
        assert attached.exists() and not list(tmp_path.iterdir())
        if is_killed:
            test.kill()
    wait_until(lambda: not attached.exists(), "the loop device to be detached")


@needs_root
@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", list(EngineName))
def test_clients_do_not_wait_for_a_stalled_disk(engine):
    words = [sys.executable, "-m", "tests.machines.stalls", "--engine", engine, "--seconds", "40"]
    subprocess.run(words, cwd=IMPORT_ROOT, check=True)
