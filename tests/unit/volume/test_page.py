"""A page's checksum, and its short forms."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from volume.errors import CorruptPage
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE, checksum, pack_change, pack_page, unpack_page

pages = st.binary(min_size=1, max_size=40).map(lambda part: (part * PAGE_SIZE_BYTES)[:PAGE_SIZE_BYTES])


@given(pages, pages)
def test_a_packed_page_round_trips(before: bytes, after: bytes) -> None:
    assert unpack_page(pack_page(after)) == after
    assert unpack_page(pack_page(after), before) == after
    assert unpack_page(pack_change(before, after), before) == after


def test_a_small_change_is_small() -> None:
    before = b"".join(
        checksum(bytes([each % 256, each // 256])).to_bytes(4, "little") for each in range(1024)
    )
    after = before[:2000] + b"sixfold!" + before[2008:]
    assert len(pack_change(before, after)) < 60
    assert len(pack_change(before, before)) < 40
    assert len(pack_page(after)) > 4000


@pytest.mark.parametrize("packed", [b"", b"\xff", pack_page(ZERO_PAGE)[:-1], pack_page(ZERO_PAGE[:-1])])
def test_an_invalid_page_is_refused(packed: bytes) -> None:
    with pytest.raises(CorruptPage):
        unpack_page(packed)


def test_the_checksum_is_crc32c() -> None:
    # The check value of the catalogue of CRC algorithms.
    assert checksum(b"123456789") == 0xE3069283
