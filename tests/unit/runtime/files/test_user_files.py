"""Files as people save them: every form gives the same content, or an error that names the form."""

import bz2
import gzip
import lzma
from contextlib import suppress
from itertools import repeat

import pytest

from runtime.files.user_files import CHUNK_BYTES, UserFile, decode_text
from volume.errors import InvalidRequest

_TEXT = "SELECT 'Grüße 😀';\r\n-- end\n"
_COMPRESSIONS = {"gzip": gzip.compress, "xz": lzma.compress, "bzip2": bz2.compress}
_FORMS = [
    *(_TEXT.encode(each) for each in ("utf-8", "utf-16-le", "utf-16-be")),
    *(
        f"\ufeff{_TEXT}".encode(each)
        for each in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
    ),
]


def _content(data, chunk_bytes=1000):
    return b"".join(UserFile((data[at : at + chunk_bytes] for at in range(0, len(data), chunk_bytes)), "f"))


@pytest.mark.parametrize("compress", [bytes, *_COMPRESSIONS.values()])
def test_every_form_gives_the_same_text(compress):
    for form in _FORMS:
        for chunk_bytes in (1, 7, 1000):
            assert _content(compress(form), chunk_bytes) == _TEXT.encode()
        assert decode_text([compress(form)], "f") == _TEXT.replace("\r", "")


@pytest.mark.parametrize("data", [b"", b"\n", b"caf\xe9 \xff\xfe\0\r\n", b"BZh is text"])
def test_other_bytes_pass_unchanged(data):
    assert _content(data) == data


@pytest.mark.parametrize("form", _COMPRESSIONS)
def test_compressed_data_streams_and_must_be_whole(form):
    content = b"0123456789" * 30_000
    packed = _COMPRESSIONS[form](content)
    chunks = list(UserFile([packed + packed], "f"))
    assert b"".join(chunks) == content * 2
    assert max(map(len, chunks)) <= CHUNK_BYTES
    with pytest.raises(InvalidRequest, match=f"{form} data of f is cut off"):
        _content(packed[:-3])
    for later in (b"this is not compressed", b"X" + packed[1:]):
        with pytest.raises(InvalidRequest, match=f"{form} data of f is damaged"):
            _content(packed + later)
    with suppress(InvalidRequest):  # only gzip accepts padding
        assert _content(packed + bytes(16) + packed) == content * 2


@pytest.mark.parametrize(
    ("data", "named"),
    [("ab".encode("utf-16")[:-1], "UTF-16"), (b"\x28\xb5\x2f\xfd..", "zstd"), (b"PK\x03\x04..", "zip")],
)
def test_the_error_names_an_unreadable_format(data, named):
    with pytest.raises(InvalidRequest, match=named):
        _content(data)


def test_a_short_line_does_not_wait_for_more_input():
    chunks = iter([b"DO 1;\n", b"later"])
    assert next(iter(UserFile(chunks, "f"))) == b"DO 1;\n"


def test_an_endless_file_is_refused():
    with pytest.raises(InvalidRequest, match="larger than"):
        decode_text(repeat(b"x" * CHUNK_BYTES), "f")
