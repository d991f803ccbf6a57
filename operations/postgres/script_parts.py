"""Splits a psql script into statements, meta-commands, COPY data and the text between them.

Concatenated, the parts equal the script byte for byte. Each part is yielded as soon as its last line has
arrived.
"""

import re
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

from operations.client_programs import whole_lines


class PartKind(Enum):
    """The kinds of part in a psql script."""

    STATEMENT = auto()
    COMMAND = auto()
    """A psql meta-command, which begins with a backslash."""
    DATA = auto()
    BETWEEN = auto()
    """Space or a comment between statements."""


class Part(NamedTuple):
    """One part of a script."""

    kind: PartKind
    text: bytes
    code: bytes = b""
    """A statement in lower case, with blanks for comments and within quotes. It is as long as the text."""


_SPACE: Final = re.compile(rb"\s+|--[^\r\n]*|\xef\xbb\xbf")
_MARK: Final = re.compile(rb"""[;\\'"$]|--|/\*""")
_NOT_IN_WORD: Final = rb"(?<![\w$\x80-\xff])"
_DOLLAR_QUOTE: Final = re.compile(_NOT_IN_WORD + rb"\$(?!\d)[\w\x80-\xff]*\$")
_ESCAPE_QUOTE: Final = re.compile(_NOT_IN_WORD + rb"[eE]'")
_IN_STRING: Final = re.compile(rb"''|'")
_IN_ESCAPE_STRING: Final = re.compile(rb"\\.|''|'")
_IN_NAME: Final = re.compile(rb'""|"')
_IN_COMMENT: Final = re.compile(rb"/\*|\*/")
_COPY: Final = re.compile(rb"\\?copy\b(?!\s*\().*?\bfrom\s+p?stdin\b(.*)", re.S)
_END_OF_DATA: Final = re.compile(rb"\\\.(?<![^\n]\\\.)\r?\n")
_ENCODING: Final = re.compile(
    rb"(?:set\s+(?:client_encoding\s*(?:=|to)|names)|\\encoding)\s*'?([\w-]+)", re.I
)
_CONFORMING: Final = re.compile(rb"set\s+standard_conforming_strings\s*(?:=|to)\s*'?(\w+)", re.I)
_TWO_BYTES: Final = {
    **dict.fromkeys(
        (b"sjis", b"shiftjis", b"shiftjis2004", b"win932"), re.compile(rb"[\x81-\x9f\xe0-\xfc][0-\xff]")
    ),
    **dict.fromkeys(
        (b"big5", b"gbk", b"gb18030", b"uhc", b"johab", b"win936", b"win949", b"win950"),
        re.compile(rb"[\x81-\xfe][0-\xff]"),
    ),
}
"""In these encodings, the second byte of a character may look like a backslash."""


class Script:
    """A streaming lexer that splits a psql script into parts."""

    def __init__(self, chunks: Iterable[bytes], encoding: bytes = b"") -> None:
        self._blocks = whole_lines(chunks)
        self._block, self._block_at = b"", 0
        self._text = bytearray()
        """The buffered lines, starting at the next part."""
        self._code = bytearray()
        """The same bytes, with known comments and quoted text blanked out."""
        self._backslash_escapes = False
        self._use_encoding(encoding)

    def parts(self) -> Iterator[Part]:
        copies_are_binary: list[bool] = []
        while self._text or self._read_line():
            part = self._next_part()
            yield part
            if part.kind is not PartKind.BETWEEN:
                self._follow_settings(part.text)
                if copy := _COPY.match(part.code):
                    copies_are_binary.append(b"binary" in part.text[copy.start(1) :].lower())
            while copies_are_binary and not self._text:  # the data begins on the next line
                yield from self._data(to_the_end=copies_are_binary.pop(0))

    def _next_part(self) -> Part:
        if space := _SPACE.match(self._code):
            kind, end = PartKind.BETWEEN, space.end()
        elif self._code.startswith(b"/*"):
            kind, end = PartKind.BETWEEN, self._end_of(_IN_COMMENT, b"*/", 2)
        elif self._code.startswith(b"\\"):
            kind, end = PartKind.COMMAND, self._end_of_command()
        else:
            kind, end = PartKind.STATEMENT, self._end_of_statement()
        part = Part(kind, bytes(self._text[:end]), bytes(self._code[:end]).lower())
        del self._text[:end], self._code[:end]
        return part

    def _end_of_command(self) -> int:
        """Return the end of a meta-command. SQL continues after an escaped semicolon or colon, and after two
        backslashes.
        """
        found = re.match(rb"""\\[;:]|\\(?!!|copy)(?:'(?:\\.|[^'\\])*'|"[^"]*"|[^'"`|])*?\\\\""", self._code)
        return found.end() if found else len(self._code)

    def _end_of_statement(self) -> int:
        at = 0
        while True:
            if (mark := _MARK.search(self._code, at)) is None:
                at = len(self._code)
                if not self._read_line():
                    return at
            elif mark[0] == b";":
                return mark.end()
            elif mark[0] == b"\\":
                return mark.start()
            else:
                at = self._blank(mark[0], mark.start())

    def _blank(self, mark: bytes, start: int) -> int:
        """Overwrite the comment or quoted text that begins here. Returns its end."""
        if mark == b"'":
            escapes = self._backslash_escapes or _ESCAPE_QUOTE.match(self._code, start - 1)
            end = self._end_of(_IN_ESCAPE_STRING if escapes else _IN_STRING, mark, start + 1)
        elif mark == b'"':
            end = self._end_of(_IN_NAME, mark, start + 1)
        elif mark == b"/*":
            end = self._end_of(_IN_COMMENT, b"*/", start + 2)
        elif comment := _SPACE.match(self._code, start):
            end = comment.end()
        elif quote := _DOLLAR_QUOTE.match(self._code, start):
            end = self._end_of(re.compile(re.escape(quote[0])), quote[0], quote.end())
        else:
            return start + 1
        quotes = len(mark) == 1
        self._code[start + quotes : end - quotes] = b" " * (end - start - 2 * quotes)
        return end

    def _end_of(self, marks: re.Pattern[bytes], closing: bytes, at: int) -> int:
        """Read up to the closing delimiter or the end of the script, and return that offset.

        Comments nest.
        """
        depth = 1
        while depth:
            if found := marks.search(self._code, at):
                depth += (found[0] == b"/*") - (found[0] == closing)
                at = found.end()
            else:
                at = len(self._code)
                if not self._read_line():
                    break
        return at

    def _data(self, *, to_the_end: bool) -> Iterator[Part]:
        end = None
        while end is None and self._has_input():
            start = self._block_at
            end = None if to_the_end else _END_OF_DATA.search(self._block, start)
            self._block_at = end.end() if end else len(self._block)
            yield Part(PartKind.DATA, self._block[start : self._block_at])

    def _follow_settings(self, text: bytes) -> None:
        if found := _ENCODING.match(text):
            self._use_encoding(found[1])
        elif found := _CONFORMING.match(text):
            self._backslash_escapes = found[1].lower() in (b"off", b"false", b"no", b"0")

    def _use_encoding(self, name: bytes) -> None:
        self._two_bytes = _TWO_BYTES.get(name.lower().translate(None, b"_-"))

    def _read_line(self) -> bool:
        if not self._has_input():
            return False
        start = self._block_at
        self._block_at = self._block.find(b"\n", start) + 1 or len(self._block)
        line = self._block[start : self._block_at]
        self._text += line
        self._code += self._two_bytes.sub(b"\xff\xff", line) if self._two_bytes else line
        return True

    def _has_input(self) -> bool:
        if self._block_at == len(self._block):
            self._block, self._block_at = next(self._blocks, b""), 0
        return bool(self._block)
