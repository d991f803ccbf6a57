"""Writes PostgreSQL's string literals, so that a database of any encoding gets the bytes that were read from it."""

import codecs
import re
from typing import Final

_CODECS: Final = {
    "SQL_ASCII": "utf-8",
    "KOI8R": "koi8-r",
    "KOI8U": "koi8-u",
    "EUC_CN": "gb2312",
    "EUC_TW": "ascii",
    "MULE_INTERNAL": "ascii",
}
"""The Python codecs of server encodings that Python knows by another name, or not at all."""


def _codec(encoding: str) -> str:
    return codecs.lookup(_CODECS.get(encoding) or encoding.replace("WIN", "cp")).name


def decode(data: bytes, encoding: str) -> str:
    """Decode stored text without loss. A byte without an exact character becomes a surrogate."""
    codec = _codec(encoding)
    text = data.decode(codec, "surrogateescape")
    return text if text.encode(codec, "surrogateescape") == data else data.decode("ascii", "surrogateescape")


def quote_text(text: str, encoding: str = "UTF8") -> str:
    """Quote a string. Control characters are escaped, so that printing the script is safe.

    With another server encoding, the text must come from `decode`, and all but ASCII is written as bytes.
    """
    quoted = "'" + text.replace("'", "''") + "'"
    if encoding == "UTF8":
        escaped = re.sub(r"[\\\x00-\x1f\x7f-\x9f]", lambda found: _escape(found[0], r"\u{:04x}"), quoted)
    else:
        stored = quoted.encode(_codec(encoding), "surrogateescape").decode("latin-1")
        escaped = re.sub(r"[\\\x00-\x1f\x7f-\xff]", lambda found: _escape(found[0], r"\x{:02x}"), stored)
    return quoted if escaped == quoted else f"E{escaped}"


def _escape(character: str, form: str) -> str:
    return {"\\": r"\\", "\n": r"\n", "\t": r"\t"}.get(character) or form.format(ord(character))
