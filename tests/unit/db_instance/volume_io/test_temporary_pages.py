"""Temporary pages keep their newest content, wherever it is."""

import asyncio
import random
import resource
from contextlib import closing, suppress

import pytest

from db_instance.volume_io import temporary_pages
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.temporary_pages import TemporaryPages
from tests.harness.waiting import wait_until_async
from volume.limits import GIB, PAGE_SIZE_BYTES


@pytest.fixture(params=[False, True], ids=["plain", "encrypted"])
def pages(request, tmp_path, monkeypatch):
    for name, count in ("_BATCH_PAGES", 2), ("_UNWRITTEN_PAGES_MAX", 8), ("_RECENT_PAGES_MAX", 4):
        monkeypatch.setattr(temporary_pages, name, count)
    with closing(LocalPages(tmp_path, encrypted=request.param)) as local:
        yield TemporaryPages(local)


async def _read(pages, number):
    while (data := pages.get(number)) is None:
        await pages.load([number])
    return data


async def test_concurrent_reads_and_writes_see_the_newest_content(pages):
    rng, model = random.Random(1), {}

    async def use():
        for _ in range(300):
            await pages.room()
            number = rng.randrange(20)
            model[number] = rng.randbytes(PAGE_SIZE_BYTES)
            pages.put(number, model[number])
            number = rng.choice(list(model))
            assert await _read(pages, number) == model[number]

    await asyncio.gather(*(use() for _ in range(5)))


async def test_a_full_disk_refuses_only_new_pages_and_loses_none(pages):
    first, page, accepted = 2 * GIB // PAGE_SIZE_BYTES, b"p" * PAGE_SIZE_BYTES, []
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (GIB, limits[1]))
    try:
        with pytest.raises(OSError, match="too large"):
            for number in range(first, first + 100):
                await pages.room()
                pages.put(number, page)
                accepted.append(number)
        for number in range(20):
            await pages.room()
            pages.put(number, page)
        assert {await _read(pages, each) for each in (*accepted, *range(20))} == {page}
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)

    def grows():
        with suppress(OSError):
            pages.put(first + 100, page)
        return pages.get(first + 100)

    await wait_until_async(grows)
    assert {await _read(pages, each) for each in accepted} == {page}
