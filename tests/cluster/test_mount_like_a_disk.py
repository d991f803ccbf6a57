"""A mounted volume is an ordinary folder: the same random operations, there and on a disk, have the same results."""

import errno
import itertools
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.harness.mounted_volume import MountedVolume, needs_mount

pytestmark = needs_mount

names = st.sampled_from(["a", "b", "folder", "folder/a", "folder/b", "folder/inner", "folder/inner/a"])
names |= names | st.sampled_from(["x" * 255, "x" * 256])
offsets = st.sampled_from([0, 1, 1000, 4095, 4096, 8192, 20_000, 70_000]) | st.integers(0, 40_000)
sizes = st.sampled_from([0, 1, 4096, 7168, 8192, 16_384]) | st.integers(0, 20_000)
modes = st.sampled_from([0o600, 0o644, 0o400, 0o755])
handles = st.integers(0, 5)
fills = st.integers(1, 255)
flags = st.sampled_from(
    [0, os.O_CREAT, os.O_CREAT | os.O_EXCL, os.O_CREAT | os.O_TRUNC, os.O_TRUNC, os.O_APPEND]
)
times = st.integers(-(10**18), 4 * 10**18)


class Side:
    """One of the two compared directories, with the files that the operations have opened in it."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._open: list[int] = []
        (root / "folder/inner").mkdir(parents=True)
        (root / "a").write_bytes(bytes(range(250)) * 50)
        self.open("a", 0)
        self.open("folder/a", os.O_CREAT)

    def close(self) -> None:
        for handle in self._open:
            os.close(handle)
        self._open.clear()

    def perform(self, operation: str, *arguments: Any) -> object:
        """What the operation returns, or the errno with which it was refused."""
        try:
            return getattr(self, operation)(*arguments)
        except OSError as error:
            return errno.errorcode[error.errno or 0]

    def open(self, name: str, how: int) -> None:
        self._open.append(os.open(self.root / name, os.O_RDWR | how, 0o640))

    def create_and_write(self, name: str, size: int, fill: int) -> None:
        (self.root / name).write_bytes(bytes([fill]) * size)

    def write(self, handle: int, offset: int, size: int, fill: int) -> int:
        return os.pwrite(self._handle(handle), bytes([fill]) * size, offset)

    def append(self, handle: int, size: int, fill: int) -> int:
        os.lseek(self._handle(handle), 0, os.SEEK_END)
        return os.write(self._handle(handle), bytes([fill]) * size)

    def read(self, handle: int, offset: int, size: int) -> bytes:
        return os.pread(self._handle(handle), size, offset)

    def cut(self, handle: int, size: int) -> None:
        os.ftruncate(self._handle(handle), size)

    def cut_by_name(self, name: str, size: int) -> None:
        os.truncate(self.root / name, size)

    def allocate(self, handle: int, offset: int, size: int) -> None:
        os.posix_fallocate(self._handle(handle), offset, size)

    def sync(self, handle: int) -> None:
        os.fsync(self._handle(handle))

    def sync_data(self, handle: int) -> None:
        os.fdatasync(self._handle(handle))

    def mkdir(self, name: str) -> None:
        (self.root / name).mkdir()

    def rmdir(self, name: str) -> None:
        (self.root / name).rmdir()

    def unlink(self, name: str) -> None:
        (self.root / name).unlink()

    def rename(self, name: str, new_name: str) -> None:
        (self.root / name).rename(self.root / new_name)

    def link(self, name: str, new_name: str) -> None:
        os.link(self.root / name, self.root / new_name, follow_symlinks=False)

    def symlink(self, target: str, name: str) -> None:
        (self.root / name).symlink_to(target)

    def readlink(self, name: str) -> str:
        return os.readlink(self.root / name)

    def chmod(self, name: str, mode: int) -> None:
        (self.root / name).chmod(mode)

    def chown(self, name: str) -> None:
        os.chown(self.root / name, 101, 104)

    def set_times(self, name: str, atime_ns: int, mtime_ns: int) -> tuple[int, int]:
        os.utime(self.root / name, ns=(atime_ns, mtime_ns))
        about = (self.root / name).stat()
        return about.st_atime_ns, about.st_mtime_ns

    def list(self, name: str) -> list[str]:
        return sorted(os.listdir(self.root / name))

    def describe(self, name: str) -> tuple[object, ...]:
        return describe(self.root / name)

    def describe_open(self, handle: int) -> tuple[int, int]:
        about = os.fstat(self._handle(handle))
        return about.st_size, about.st_nlink

    def _handle(self, number: int) -> int:
        return self._open[number % len(self._open)]


def describe(path: Path) -> tuple[object, ...]:
    """What both sides must agree on, with the content of a file and the target of a link."""
    about = path.lstat()
    shared = (about.st_mode, about.st_uid, about.st_gid)
    if stat.S_ISLNK(about.st_mode):
        return (*shared, about.st_size, os.readlink(path))
    if stat.S_ISDIR(about.st_mode):
        return shared
    return (*shared, about.st_size, about.st_nlink, path.read_bytes())


def tree(root: Path) -> dict[str, tuple[object, ...]]:
    """Not with `rglob`: that of Python 3.11.2 follows links, and fails if a link's target is too long for a name."""
    found = {}
    for path in root.iterdir():
        found[path.name] = describe(path)
        if stat.S_ISDIR(path.lstat().st_mode):
            found |= {f"{path.name}/{name}": about for name, about in tree(path).items()}
    return found


operations = st.one_of(
    st.tuples(st.just("open"), names, flags),
    st.tuples(st.just("create_and_write"), names, sizes, fills),
    st.tuples(st.just("write"), handles, offsets, sizes, fills),
    st.tuples(st.just("append"), handles, sizes, fills),
    st.tuples(st.just("read"), handles, offsets, sizes),
    st.tuples(st.just("cut"), handles, offsets | st.just(1 << 62)),
    st.tuples(st.just("cut_by_name"), names, offsets),
    st.tuples(st.just("allocate"), handles, offsets, sizes),
    st.tuples(st.sampled_from(["sync", "sync_data", "describe_open"]), handles),
    st.tuples(st.sampled_from(["mkdir", "rmdir", "unlink", "readlink", "chown", "list", "describe"]), names),
    st.tuples(st.sampled_from(["rename", "link", "symlink"]), names, names),
    st.tuples(st.just("chmod"), names, modes),
    st.tuples(st.just("set_times"), names, times, times),
)


@pytest.fixture(scope="module")
def mounted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MountedVolume]:
    with MountedVolume(tmp_path_factory.mktemp("volume"), cache_bytes=1 << 20) as volume:
        yield volume


@pytest.fixture(scope="module")
def fresh_name() -> Callable[[], str]:
    numbers = itertools.count()
    return lambda: f"example{next(numbers)}"


@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps=st.lists(operations, min_size=10, max_size=60), reopened=st.integers(0, 9).map(lambda n: n == 0))
def test_the_same_operations_have_the_same_results(
    mounted: MountedVolume, tmp_path: Path, fresh_name: Callable[[], str], steps: list[Any], reopened: bool
) -> None:
    name = fresh_name()
    ours, disk = Side(mounted.folder / name), Side(tmp_path / name)
    try:
        for step in steps:
            assert ours.perform(*step) == disk.perform(*step), step
    finally:
        ours.close()
        disk.close()
    if reopened:
        mounted.reopen()
    assert tree(ours.root) == tree(disk.root)
