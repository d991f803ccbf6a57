"""cache_index.h changes the local cache's index as its Python fallbacks do, and returns the same."""

import mmap
import os
import random
import tempfile
from array import array

import pytest

from runtime.encryption.ciphers import AEAD_OVERHEAD_BYTES, AeadCipher, Key
from runtime.fast_path import PageFile
from tests.harness.lent_sockets import leaked_bytes
from volume.limits import PAGE_SIZE_BYTES as PAGE
from volume_client import native_pages
from volume_client.local.index import CacheIndex
from volume_client.local.old_versions import read_versions

pytestmark = pytest.mark.skipif(not native_pages.native, reason="no C extensions")

_SLOTS = 50
_MAP_LOCKED = 0x2000


class _Disk:
    """The file of a cache, in which some writes are damaged."""

    def __init__(self, fd, cipher):
        self._cipher = cipher
        self.file = PageFile(fd, PAGE + AEAD_OVERHEAD_BYTES, cipher.open_chunk) if cipher else PageFile(fd)
        os.write(fd, bytes(_SLOTS * self.file.slot_bytes))
        # C skips a page that the kernel has evicted, and `read_now` would not.
        self._locked = mmap.mmap(fd, 0, mmap.MAP_SHARED | _MAP_LOCKED, mmap.PROT_READ)

    def write(self, rng, pieces):
        for offset, data in self._cipher.seal_pieces(pieces) if self._cipher else pieces:
            os.pwrite(self.file.fd, data if rng.random() < 0.9 else data[::-1], offset)

    def read_now(self, offset, size):
        fd, slot_bytes, _ = self.file
        stored = os.pread(fd, size // PAGE * slot_bytes, offset // PAGE * slot_bytes)
        return self._cipher.open_chunks(stored, offset) if self._cipher else stored


def _pages(rng, base):
    first = base + rng.randrange(2 * _SLOTS)
    return rng.choice(
        [range(first, first + rng.randrange(40)), rng.sample(range(base, base + 2 * _SLOTS), 9)]
    )


def _history(seed):
    """Return the versions that were found in a random history, its other results, and the states of the index."""
    rng, index, newest, found, others = random.Random(seed), CacheIndex(_SLOTS), {}, [], []
    base = rng.choice([1, 2**35])
    with tempfile.TemporaryFile(dir="/var/tmp") as file:
        disk = _Disk(file.fileno(), AeadCipher(Key.random()) if seed % 2 else None)
        lent = index.lend()._replace(file=disk.file)
        for step in range(20):
            found.append(read_versions(_pages(rng, base), index, lent, disk.read_now))
            assert found[-1].items() <= newest.items()
            others.append(index.forget(_pages(rng, base)))
            index.may_grow, lsns = rng.random() < 0.7, [0, *[2**40 + step] * 9]
            versions = {page: (rng.choice(lsns), rng.randbytes(PAGE)) for page in _pages(rng, base)}
            newest |= versions
            disk.write(rng, pieces := index.admit_each(versions))
            others += [pieces, index.count, [bytes(each) for each in index.lend()[2:]]]
    return found, others


@pytest.mark.seeds(20)
def test_c_and_fallback_agree(seed, monkeypatch):
    found, others = _history(seed)
    monkeypatch.setattr(native_pages, "native", None)
    assert any(found)
    assert (found, others) == _history(seed)


@pytest.mark.parametrize(
    "versions",
    [
        {1: (1, b"short")},
        {1: (1, None)},
        {1: (1,)},
        {1: [1, bytes(PAGE)]},
        {1: (-1, bytes(PAGE))},
        {-1: (1, bytes(PAGE))},
        {2**60: (1, bytes(PAGE))},
    ],
)
def test_a_wrong_version_is_not_admitted(versions):
    index = CacheIndex(_SLOTS)
    with pytest.raises((ValueError, TypeError, OverflowError)):
        index.admit_each(versions)
    assert not any(index.lend().tags)
    index.lend().tags.append(0)  # this fails if C still holds the array


@pytest.mark.parametrize("changes", [{"slots": 0}, {"used": bytearray(1)}, {"lsns": array("Q", [1])}])
def test_an_invalid_index_is_refused(changes):
    with pytest.raises(ValueError, match="not valid"):
        native_pages.native.forget_pages(CacheIndex(_SLOTS).lend()._replace(**changes), (0,))


def test_no_memory_leaks():
    assert leaked_bytes(_history, range(4)) < PAGE
