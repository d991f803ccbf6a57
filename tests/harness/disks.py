"""Disks that can be limited and stalled: ext4 on a loop device, whose file disk_server.c serves. Needs root and `cc`.

    with disks([folder], CLOUD_DISK) as (disk,):
        with disk.stalled(60):
            ...
        print(disk.counters())

The mounts exist only in a private mount namespace: for the calling thread, and the threads and processes that it
starts within the block. Only sync(2) makes other processes wait for a stalled disk, and every stall has an end.
If the caller is killed, the kernel frees mounts, loop devices and images once the namespace has no process.
"""

import ctypes
import math
import os
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from runtime.system import linux
from tests.harness.chaos.network import command
from tests.harness.tools import lacks
from volume.limits import GIB, MIB

_SIZE_BYTES: Final = 64 * GIB
_SECTOR_BYTES: Final = 512
_QUEUE: Final = {
    "write_cache": "write through",
    "max_sectors_kb": "256",
    "nr_requests": "32",
    "read_ahead_kb": "128",
}
_CLONE_FS: Final = 0x200

needs_disks: Final = pytest.mark.skipif(
    os.geteuid() != 0
    or not all(os.access(each, os.W_OK) for each in ("/dev/fuse", "/dev/loop-control", "/sys/block"))
    or lacks("cc", "losetup", "mkfs.ext4"),
    reason="needs root, loop devices, FUSE, cc and mkfs.ext4",
)


class DiskLimits(NamedTuple):
    """One budget for reads and writes, and the least time of a request. A request has up to 256 KiB."""

    requests_per_s: float = math.inf
    bytes_per_s: float = math.inf
    latency_s: float = 0.0


FAST_DISK: Final = DiskLimits()
CLOUD_DISK: Final = DiskLimits(500, 60e6, 0.0007)


class DiskCounters(NamedTuple):
    """The completed requests of a disk."""

    reads: int = 0
    read_bytes: int = 0
    writes: int = 0
    written_bytes: int = 0

    def since(self, earlier: "DiskCounters") -> "DiskCounters":
        return DiskCounters(*(now - before for now, before in zip(self, earlier, strict=True)))


class Disk:
    """One disk and its server. Any thread may change its limits."""

    def __init__(self, program: Path, undoing: ExitStack) -> None:
        self.limits = FAST_DISK
        self.device = Path()
        self._stalls: list[float] = []
        """When each current stall ends at the latest."""
        self._lock = threading.Lock()
        self._at_mount = DiskCounters()
        self._fuse = open(os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0)  # noqa: SIM115
        undoing.enter_context(self._fuse)
        with tempfile.TemporaryFile(dir=program.parent) as image:
            image.truncate(_SIZE_BYTES)
            os.posix_fadvise(image.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
            path = f"/proc/{os.getpid()}/fd/{image.fileno()}"
            command("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", path)
            files = self._fuse.fileno(), image.fileno()
            words = [str(program), *map(str, files)]
            # In a process group of its own, it outlasts Ctrl-C until the disk is unmounted.
            server = subprocess.Popen(
                words, bufsize=0, stdin=subprocess.PIPE, pass_fds=files, process_group=0
            )
        self._server = undoing.enter_context(server)
        self._image = Path(f"/proc/{server.pid}/fd/{files[1]}")
        with suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, server.pid, -15)  # a real disk does not wait for a core

    def mount(self, folder: Path, undoing: ExitStack) -> None:
        with tempfile.NamedTemporaryFile(dir=folder) as file, ExitStack() as detaching:
            options = f"fd={self._fuse.fileno()},rootmode=100000,user_id=0,group_id=0,allow_other"
            linux.mount("fuse.disk", file.name, options)
            detaching.callback(linux.unmount, file.name)
            self._fuse.close()  # so that requests fail if the server exits
            self._send()
            self.device = Path(command("losetup", "--find", "--show", "--direct-io=on", file.name).strip())
            undoing.enter_context(self.device.open("rb"))
            command("losetup", "--detach", str(self.device))  # takes effect when its last user has gone
        for name, value in _QUEUE.items():
            setting = Path("/sys/block", self.device.name, "queue", name)
            undoing.callback(setting.write_text, setting.read_text())
            setting.write_text(value)
        options = "noinit_itable,no_prefetch_block_bitmaps,discard"  # without discards, the image only grows
        linux.mount("ext4", str(folder), options, source=str(self.device))
        undoing.callback(linux.unmount, str(folder))
        undoing.callback(self.limit, FAST_DISK)
        undoing.callback(self.resume)
        self._at_mount = self.counters()

    @property
    def image_bytes(self) -> int:
        """The space that this disk takes on the real one."""
        return self._image.stat().st_blocks * _SECTOR_BYTES

    def counters(self) -> DiskCounters:
        stat = [int(each) for each in Path("/sys/block", self.device.name, "stat").read_text().split()]
        total = DiskCounters(stat[0], stat[2] * _SECTOR_BYTES, stat[4], stat[6] * _SECTOR_BYTES)
        return total.since(self._at_mount)

    def limit(self, limits: DiskLimits) -> None:
        self.limits = limits
        self._send()

    @contextmanager
    def stalled(self, longest_s: float = 120.0) -> Iterator[None]:
        """Complete no request within the block. The device's queue fills, as on a busy machine, so that even
        submitting a request blocks."""
        stalls, until_s = self._stalls, time.monotonic() + longest_s
        stalls.append(until_s)
        self._send()
        # At the disk's end, no dirty metadata must be written first.
        read = f"dd if={self.device} skip={_SIZE_BYTES // (16 * MIB) - 1} of=/dev/null iflag=direct bs=16M count=1 status=none"
        with subprocess.Popen(read.split()):
            try:
                yield
            finally:
                stalls.remove(until_s)
                self._send()

    @property
    def is_queue_full(self) -> bool:
        in_flight = Path("/sys/block", self.device.name, "inflight").read_text().split()
        return sum(map(int, in_flight)) >= int(_QUEUE["nr_requests"])

    def resume(self) -> None:
        """End all current stalls early."""
        self._stalls = []
        self._send()

    def _send(self) -> None:
        assert self._server.stdin is not None
        with self._lock:
            self._server.stdin.write(struct.pack("4d", *self.limits, max(self._stalls, default=0.0)))


@contextmanager
def disks(folders: Sequence[Path], limits: DiskLimits = FAST_DISK) -> Iterator[list[Disk]]:
    """Mount an empty disk on each folder. Stop the processes that use them before the block ends."""
    with ExitStack() as undoing:
        with tempfile.TemporaryDirectory(dir=folders[0]) as build:
            program = Path(build, "disk_server")
            command("cc", "-O2", "-o", str(program), str(Path(__file__).with_name("disk_server.c")))
            # The servers stay outside the namespace: its last process unmounts the disks, and needs them for that.
            made = [Disk(program, undoing) for _ in folders]
        undoing.enter_context(_private_mounts())
        for disk, folder in zip(made, folders, strict=True):
            disk.mount(folder, undoing)
            disk.limit(limits)
        yield made


@contextmanager
def _private_mounts() -> Iterator[None]:
    with open("/proc/thread-self/ns/mnt") as original:
        linux.unshare(linux.NEW_MOUNTS)
        try:
            linux.follow_mounts_of_host()
            yield
        finally:
            folder = os.getcwd()
            linux.unshare(_CLONE_FS)  # setns(2) refuses a thread that shares its root directory with others
            assert ctypes.CDLL(None).setns(original.fileno(), linux.NEW_MOUNTS) == 0
            os.chdir(folder)
