"""Direct reads of the local cache use bounded memory, and survive an unresponsive disk."""

import asyncio
import errno
import os
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.waiting import wait_until_async
from volume.limits import MIB
from volume_client.local.direct_reads import DirectReads

_CONTENT = random.Random(1).randbytes(2 * MIB)


def _begin(reads: DirectReads, offset: int, size: int) -> asyncio.Future:
    done = asyncio.get_running_loop().create_future()
    reads.begin(offset, size, lambda it: done.set_result(it if isinstance(it, OSError) else bytes(it)))
    return done


@pytest.fixture
async def reads(tmp_path: Path) -> AsyncIterator[DirectReads]:
    with (tmp_path / "pages").open("wb", buffering=0) as file:
        file.write(_CONTENT)
        os.fsync(file.fileno())
    found = DirectReads(60.0)
    try:
        found.fd = os.open(tmp_path / "pages", os.O_RDONLY | os.O_DIRECT)
    except OSError as error:
        pytest.skip(f"no O_DIRECT here: {error}")
    if isinstance(refusal := await _begin(found, 0, 1), OSError):
        pytest.skip(f"no direct reads here: {refusal}")
    yield found
    os.close(found.fd)


async def test_reads_without_a_free_buffer_are_refused(reads: DirectReads) -> None:
    size, offsets = 40_000, range(7, 40 * 999, 999)
    for _ in range(2):
        *first, last = await asyncio.gather(*(_begin(reads, offset, size) for offset in offsets))
        assert first[:32] == [_CONTENT[offset : offset + size] for offset in offsets[:32]]
        assert last.errno == errno.EAGAIN


async def test_the_longest_encrypted_run_fits_a_buffer(reads: DirectReads) -> None:
    size = 256 * 4124
    assert await _begin(reads, 4095, size) == _CONTENT[4095 : 4095 + size]


async def test_a_read_that_timed_out_keeps_its_buffer_until_the_disk_answers(reads: DirectReads) -> None:
    reads._timeout_s, free = 0.0, list(reads._buffers.small)
    late = _begin(reads, 0, 100)
    reads._expire()
    assert isinstance(late.result(), TimeoutError)
    assert reads._buffers.small == free[:-1]
    reads._timeout_s = 60.0
    assert await _begin(reads, 5000, 100) == _CONTENT[5000:5100]
    await wait_until_async(lambda: len(reads._buffers.small) >= len(free), interval_s=0)
    reads._expire()
    assert not any(reads._buffers.view[:5000])  # the kernel has taken the memory back
