"""Every piece reaches the file of the local cache, with and without O_DIRECT."""

import mmap
import os
import random
from pathlib import Path

import pytest

from volume.limits import KIB, MIB
from volume_client.local.page_writes import write_pieces

_GAPS_AND_SIZES = [(0, MIB), (0, MIB), (4 * KIB, MIB), (0, 512 * KIB), (0, MIB), (4 * KIB, 128 * KIB)]
_GAPS_AND_SIZES += [(0, 8 * KIB), (28, 200_000)]


@pytest.mark.parametrize("flags", [os.O_RDWR | os.O_DIRECT, os.O_RDONLY], ids=["direct", "refused"])
@pytest.mark.parametrize("step", [1, -1], ids=["ascending", "descending"])
def test_pieces_of_all_sizes_are_written(tmp_path: Path, flags: int, step: int) -> None:
    content, pieces, at = bytearray(), [], 0
    rng = random.Random(1)
    for gap, size in _GAPS_AND_SIZES:
        aligned = mmap.mmap(-1, size)
        aligned[:] = data = rng.randbytes(size)
        pieces.append((at + gap, memoryview(aligned) if size >= MIB else data))
        content += bytes(gap) + data
        at += gap + size
    with (tmp_path / "pages").open("wb") as file:
        try:
            direct_fd = os.open(tmp_path / "pages", flags)
        except OSError as error:
            pytest.skip(f"no O_DIRECT here: {error}")
        write_pieces(file.fileno(), direct_fd, pieces[::step])
        os.close(direct_fd)
    assert (tmp_path / "pages").read_bytes() == content
