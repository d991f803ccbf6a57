"""Decodes files that users supply: compressed, with a byte order mark (BOM), or in UTF-16 or UTF-32.

The format is detected from the content, never from the file's name. Text in any other encoding passes unchanged, as
does the binary data in a dump. Errors are InvalidRequest, and never quote the content, which may be a secret.
"""

import base64
import codecs
import os
import re
import ssl
import zlib
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Any, Final

from volume.errors import InvalidRequest

CHUNK_BYTES: Final = 64 * 1024
TEXT_BYTES_MAX: Final = 1024 * 1024

_HEAD_BYTES: Final = 10
_COMPRESSIONS: Final = {
    "gzip": rb"\x1f\x8b\x08",
    "xz": rb"\xfd7zXZ\x00",
    "bzip2": rb"BZh[1-9]1AY&SY",
}
_UNREADABLE: Final = {
    rb"\x28\xb5\x2f\xfd": "is compressed with zstd: decompress it with `zstd -dc`",
    rb"\x04\x22\x4d\x18": "is compressed with lz4: decompress it with `lz4 -dc`",
    rb"PK\x03\x04": "is a zip archive: extract the file with `unzip -p`",
}
_ENCODINGS: Final = {
    "UTF-8": rb"\xef\xbb\xbf",
    "UTF-32LE": rb"\xff\xfe\0\0",
    "UTF-32BE": rb"\0\0\xfe\xff",
    "UTF-16LE": rb"\xff\xfe|(?=[^\0]\0[^\0]\0)",
    "UTF-16BE": rb"\xfe\xff|(?=\0[^\0]\0[^\0])",
}
"""Each pattern matches the BOM. UTF-16 without a BOM is detected by the zero bytes in its first two characters."""


class UserFile:
    """The content of a file, in chunks of bounded size: decompressed, without a BOM, and Unicode as UTF-8. Iterate once."""

    def __init__(self, chunks: Iterable[bytes], name: str) -> None:
        """`name` identifies the file in error messages."""
        self.name: Final = name
        self.converted_from = ""
        """The file's encoding, if it is converted to UTF-8. It is set before the first chunk is yielded."""
        self._chunks = chunks

    def __iter__(self) -> Iterator[bytes]:
        head, rest = _split_head(self._chunks)
        if form := next((form for form, magic in _COMPRESSIONS.items() if re.match(magic, head)), ""):
            head, rest = _split_head(self._decompressed(chain([head], rest), form))
        for magic, advice in _UNREADABLE.items():
            if re.match(magic, head):
                raise InvalidRequest(f"{self.name} {advice}")
        for encoding, bom in _ENCODINGS.items():
            if found := re.match(bom, head):
                head, self.converted_from = head[found.end() :], "" if encoding == "UTF-8" else encoding
                break
        content = chain([head], rest)
        yield from self._converted(content) if self.converted_from else content

    def _decompressed(self, chunks: Iterable[bytes], form: str) -> Iterator[bytes]:
        """Decompress a file, which may hold several concatenated streams with zero bytes as padding."""
        stream, damaged = _decompressor(form)
        try:
            for data in chunks:
                while data := data.lstrip(b"\0") if stream.eof else data:
                    stream = _decompressor(form)[0] if stream.eof else stream
                    while not stream.eof and (part := stream.decompress(data, CHUNK_BYTES)):
                        data = getattr(stream, "unconsumed_tail", b"")  # only zlib does not keep its input
                        yield part
                    data = stream.unused_data
        except damaged:
            raise InvalidRequest(f"the {form} data of {self.name} is damaged: copy the file again") from None
        if not stream.eof:
            raise InvalidRequest(f"the {form} data of {self.name} is cut off: copy the file again")

    def _converted(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        try:
            for text in codecs.iterdecode(chunks, self.converted_from):
                yield text.encode()
        except UnicodeError:
            raise InvalidRequest(
                f"{self.name} begins as {self.converted_from}, but is cut off or continues in another encoding:"
                " save it again as UTF-8"
            ) from None


def _split_head(chunks: Iterable[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Split off enough bytes to detect the format.
    A short line suffices, because its writer may be waiting for a response."""
    head, rest = b"", iter(chunks)
    for chunk in rest:
        if len(head := head + chunk) >= _HEAD_BYTES or (head.endswith(b"\n") and b"\0" not in head):
            break
    return head, rest


def _decompressor(form: str) -> tuple[Any, type[Exception]]:
    """Return a decompressor, and its exception for corrupt data. Python may have been built without lzma or bz2."""
    try:
        if form == "xz":
            import lzma

            return lzma.LZMADecompressor(), lzma.LZMAError
        if form == "bzip2":
            import bz2

            return bz2.BZ2Decompressor(), OSError
    except ImportError:
        raise InvalidRequest(
            f"this Python cannot read {form}: decompress the file with `{form} -dc`"
        ) from None
    return zlib.decompressobj(16 + zlib.MAX_WBITS), zlib.error


def chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    return iter(partial(file.read, CHUNK_BYTES), b"")


def decode_text(chunks: Iterable[bytes], name: str) -> str:
    """Decode a small text file, with LF as its line ending. Bytes that are not UTF-8 become surrogates, as in file names."""
    content = b""
    for chunk in UserFile(chunks, name):
        if len(content := content + chunk) > TEXT_BYTES_MAX:
            raise InvalidRequest(f"{name} is larger than 1 MiB: check that it is the right file")
    return content.decode(errors="surrogateescape").replace("\r\n" if b"\n" in content else "\r", "\n")


def checked_utf8(text: str, name: str) -> str:
    """Return a result of `decode_text`, unless it is binary or in a code page, which cannot be guessed."""
    if found := re.search("[\0\udc80-\udcff]", text):
        line = text.count("\n", 0, found.start()) + 1
        problem = (
            "contains a zero byte" if found[0] == "\0" else "has another encoding, such as Windows-1252,"
        )
        raise InvalidRequest(f"{name} {problem} in line {line}: save it as UTF-8 text")
    return text


def read_text(path: Path) -> str:
    """Read a file through `decode_text`. Also raises OSError."""
    with path.open("rb") as file:
        return decode_text(chunks_of(file), str(path))


def read_certificates(file: str, setting: str) -> str:
    """Return the certificates of a PEM or DER file as PEM, without its comments and private keys."""
    name = f"{setting} ({file})"
    try:
        with open(os.path.expanduser(file), "rb") as opened:
            content = opened.read(TEXT_BYTES_MAX + 1)
    except OSError as error:
        raise InvalidRequest(f"read {name}: {error.strerror}") from None
    bodies = re.findall(
        r"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----", decode_text([content], name)
    )
    try:
        found = [base64.b64decode("".join(each.split())) for each in bodies] or [content]
        text = "".join(map(ssl.DER_cert_to_PEM_cert, found))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ValueError, ssl.SSLError):
        problem = "a malformed certificate" if bodies else "no certificate"
        raise InvalidRequest(
            f"{name} has {problem}: name the CA's certificate in PEM or DER format"
        ) from None
    return text
