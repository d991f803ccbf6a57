"""Asynchronous syncs by the kernel complete and report their errors.

Without kernel support, a thread syncs.
"""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from runtime.files.disk import RealDisk
from runtime.system.kernel_io import _EVENT, KernelIo


@pytest.fixture
async def kernel() -> KernelIo:
    try:
        return KernelIo(asyncio.get_running_loop())
    except OSError as error:
        pytest.skip(f"the kernel does not do it here: {error}")


async def _sync(kernel: KernelIo, fd: int) -> None:
    ended = asyncio.get_running_loop().create_future()
    kernel.fdatasync(fd, ended.set_result)
    if error := await ended:
        raise error


async def test_many_concurrent_syncs_complete(kernel: KernelIo, tmp_path: Path) -> None:
    for turn in range(3):
        files = [os.open(tmp_path / str(count), os.O_RDWR | os.O_CREAT) for count in range(20)]
        for fd in files:
            os.write(fd, b"log")
        await asyncio.gather(*(_sync(kernel, fd) for fd in files))
        for fd in files:
            os.close(fd)
        assert not kernel._waiting, turn


async def test_a_sync_that_cannot_begin_says_so(kernel: KernelIo) -> None:
    reading, writing = os.pipe()
    with pytest.raises(OSError, match="Invalid argument"):
        await _sync(kernel, writing)
    os.close(reading)
    os.close(writing)
    with pytest.raises(OSError, match="Bad file descriptor"):
        await _sync(kernel, writing)


async def test_a_sync_that_fails_says_so(
    kernel: KernelIo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = kernel._call

    def of_a_bad_disk(number: int, *arguments: object) -> int:
        found = call(number, *arguments)
        if number == kernel._getevents:
            data, iocb, _, zero = _EVENT.unpack_from(kernel._events)
            _EVENT.pack_into(kernel._events, 0, data, iocb, -errno.EIO, zero)
        return found

    monkeypatch.setattr(kernel, "_call", of_a_bad_disk)
    fd = os.open(tmp_path / "log", os.O_RDWR | os.O_CREAT)
    with pytest.raises(OSError, match="Input/output error"):
        await _sync(kernel, fd)
    os.close(fd)


async def test_a_thread_syncs_if_the_kernel_interface_is_forbidden(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forbidden(_: object) -> KernelIo:
        raise OSError(errno.EPERM, "operation not permitted")

    monkeypatch.setattr("runtime.files.disk.KernelIo", forbidden)
    file = RealDisk(tmp_path).open("log", create=True)
    for _ in range(2):
        file.append(b"log")
        await file.sync()
    assert file._syncs._kernel is None
