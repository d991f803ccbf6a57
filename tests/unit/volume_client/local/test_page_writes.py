"""Every piece reaches the file of the local cache, with and without O_DIRECT."""

import mmap
import os
import random
from pathlib import Path

import pytest

from volume.limits import KIB, MIB
from volume_client.local.page_writes import write_pieces


@pytest.mark.parametrize("flags", [os.O_RDWR | os.O_DIRECT, os.O_RDONLY], ids=["direct", "refused"])
def test_pieces_of_all_sizes_are_written(tmp_path: Path, flags: int) -> None:
    content, pieces, at = bytearray(), [], 0
    rng = random.Random(1)
    for gap, size in [(0, MIB), (0, 512 * KIB), (0, MIB), (4 * KIB, 128 * KIB), (0, 8 * KIB), (28, 200_000)]:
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
        write_pieces(file.fileno(), direct_fd, pieces[::-1])
        os.close(direct_fd)
    assert (tmp_path / "pages").read_bytes() == content
