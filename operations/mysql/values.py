"""How the values of each MySQL type are read, hashed and written without loss. Pure.

A `Value` is the text that a client would see wherever that text determines the stored value. The exceptions:

- Bytes without a counterpart in Unicode have their character set, as in `_sjis 0x8740`.
- An ENUM or a SET that its text does not identify has its number, as in `_number 0`.
- A TIMESTAMP is in UTC, whatever the session's time zone is.
- A JSON document may be followed by the types of its scalars (json_values.py).

Hashes cover the stored bytes, and do not depend on these forms.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from typing import Final

from cluster.engines.mysql_names import quote_name
from cluster.errors import CommandFailed
from operations.comparison.tables import Column, Value
from operations.mysql.json_values import UnwritableJson, json_literal, typed_text, types_of
from operations.mysql.quoting import quote_text

CHARSET: Final = " CHARACTER SET "
"""In `Column.type`, this precedes the character set of a column that has one."""
UNTYPED_JSON: Final = "json (untyped)"
"""The `Column.type` of JSON if a server before MySQL 8.0 takes part, which cannot list the types in a document."""

_ESCAPED: Final = re.compile(r"_([a-z0-9]+) 0x((?:[0-9a-f]{2})*)")
_NUMBERED: Final = re.compile(r"_number ([0-9]+)")
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?")
ZERO_TIME: Final = "0000-00-00"

Fields = Iterator[bytes | None]


def _bytes_of(expression: str) -> str:
    return f"CONVERT({expression} USING binary)"


def _text_of(expression: str) -> str:
    return f"CONVERT({expression} USING utf8mb4)"


def quoted_bytes(expression: str) -> str:
    """Return an expression for the value's bytes as a literal, or for the word NULL.

    QUOTE would convert a binary string to the session's character set. In latin1, any bytes are valid.
    """
    return _bytes_of(f"QUOTE(CONVERT({_bytes_of(expression)} USING latin1))")


class Codec:
    """The SQL for one column. This base class serves types whose text is exact, such as DATE."""

    def __init__(self, column: Column, alias: str) -> None:
        self._column: Final = column
        self._name: Final = f"{alias}.{quote_name(column.name)}" if alias else quote_name(column.name)

    def selected(self) -> list[str]:
        """Return the expressions whose results `decode` takes."""
        return [self._exact()]

    def decode(self, fields: Fields) -> Value:
        """Consume one field for each expression of `selected`."""
        field = next(fields)
        return None if field is None else field.decode()

    def hashed(self) -> list[str]:
        """Return short expressions that determine the stored value."""
        return [self._exact()]

    def compared(self) -> list[str]:
        """Return expressions that are equal for two columns of this type only if those store the same value."""
        return list(map(_bytes_of, self.hashed()))

    def assigned(self) -> str:
        """Return the expression that copies the value to another column of this type."""
        return self._name

    def literal(self, value: str) -> str:
        return quote_text(value)

    def server_literal(self) -> str | None:
        """Return an expression with which the server writes the literal; None if only the client can."""
        return f"QUOTE({self._exact()})"

    def copied(self) -> list[str]:
        """Return the expressions whose results `client_literal` takes."""
        return self.selected()

    def client_literal(self, fields: Fields) -> bytes:
        return literal(self._column, self.decode(fields)).encode()

    def _exact(self) -> str:
        return _text_of(self._name)


class _Exact(Codec):
    """An integer, a DECIMAL or a YEAR."""

    def compared(self) -> list[str]:
        return [self._name]

    def literal(self, value: str) -> str:
        # MySQL would compare a quoted number as a double, which cannot hold every BIGINT or DECIMAL.
        return value if _NUMBER.fullmatch(value) else quote_text(value)

    def server_literal(self) -> str:
        return f"IFNULL({self._exact()}, 'NULL')"


class _Bit(_Exact):
    """A BIT, as a number."""

    def _exact(self) -> str:
        return _text_of(f"{self._name} + 0")


class _Floating(Codec):
    """A FLOAT or a DOUBLE. As text, the first has six digits, and the second at most 22 characters."""

    def hashed(self) -> list[str]:
        return [f"TRIM(TRAILING '.0' FROM {self._exact()})"]  # MySQL 5.7 prints a whole number without it

    def _exact(self) -> str:
        return _text_of(f"/*!50708 CAST( */ {self._name} * 1e0 /*!50708 AS JSON) */")


class _Timestamp(Codec):
    """A TIMESTAMP. Its local time is ambiguous when daylight saving time ends."""

    def hashed(self) -> list[str]:
        return [f"UNIX_TIMESTAMP({self._name})"]

    def assigned(self) -> str:
        return self._in_utc("+00:00")

    def literal(self, value: str) -> str:
        return quote_text(value if value.startswith(ZERO_TIME) else f"{value}+00:00")

    def server_literal(self) -> str:
        return f"QUOTE({self._in_utc('+00:00')})"

    def _exact(self) -> str:
        return self._in_utc("")

    def _in_utc(self, suffix: str) -> str:
        seconds = f"UNIX_TIMESTAMP({self._name})"
        time = f"CONCAT(TIMESTAMP '1970-01-01 00:00:00' + INTERVAL {seconds} SECOND, '{suffix}')"
        return f"IF({seconds} > 0, {time}, {_text_of(self._name)})"


class _Binary(Codec):
    """Bytes, a geometry or a vector."""

    def decode(self, fields: Fields) -> Value:
        field = next(fields)
        return None if field is None else f"0x{field.hex()}"

    def hashed(self) -> list[str]:
        # A result above max_allowed_packet would silently become NULL.
        return [f"SHA2({self._exact()}, 256)" if self._is_large() else self._exact()]

    def compared(self) -> list[str]:
        return [self._exact()]

    def literal(self, value: str) -> str:
        return f"X'{bytes.fromhex(value.removeprefix('0x')).hex()}'"

    def server_literal(self) -> str | None:
        if self._is_large():
            return None
        return f"IF({self._name} IS NULL, 'NULL', CONCAT('_binary', {quoted_bytes(self._name)}))"

    def copied(self) -> list[str]:
        return [self._exact()]

    def client_literal(self, fields: Fields) -> bytes:
        field = next(fields)
        if field is None:
            return b"NULL"
        return b"_binary'%s'" % field.replace(b"\\", b"\\\\").replace(b"'", b"\\'")

    def _exact(self) -> str:
        return _bytes_of(self._name)

    def _is_large(self) -> bool:
        return re.match(r"(var)?(char|binary)|enum|set", self._column.type) is None


class _Text(_Binary):
    """A string in the column's own character set."""

    def selected(self) -> list[str]:
        if self._charset().startswith("utf8"):
            return [self._exact()]
        return [self._exact(), f"IF({self._is_unicode()}, {_text_of(self._name)}, NULL)"]

    def decode(self, fields: Fields) -> Value:
        stored = next(fields)
        text = stored if self._charset().startswith("utf8") else next(fields)
        if text is not None:
            with suppress(UnicodeDecodeError):
                # Text that looks like the escaped form gets that form too.
                if _ESCAPED.fullmatch(decoded := text.decode()):
                    return f"_utf8mb4 0x{text.hex()}"
                return decoded
        return None if stored is None else f"_{self._charset()} 0x{stored.hex()}"

    def literal(self, value: str) -> str:
        found = _ESCAPED.fullmatch(value)
        return f"_{found[1]} X'{found[2]}'" if found else quote_text(value)

    def _charset(self) -> str:
        return self._column.type.rpartition(CHARSET)[2]

    def _is_unicode(self) -> str:
        """Return the condition that the value survives a conversion to Unicode and back."""
        back = f"CONVERT({_text_of(self._name)} USING {quote_name(self._charset())})"
        return f"{_bytes_of(back)} = {self._exact()}"


class _Choice(_Text):
    """An ENUM or a SET. The empty text may be a member, or the error value that MySQL stores outside strict mode."""

    def selected(self) -> list[str]:
        return [self._number(), f"IF({self._is_unicode()}, {_text_of(self._name)}, NULL)"]

    def decode(self, fields: Fields) -> Value:
        number, text = next(fields), (next(fields) or b"").decode()
        if number is None:
            return None
        is_empty_set = number == b"0" and self._column.type.startswith("set")
        is_plain = is_empty_set or (text and not _NUMBERED.fullmatch(text))
        has_empty_member = self._column.type.startswith("set") and re.search(r"[(,]''[,)]", self._column.type)
        return text if is_plain and not has_empty_member else f"_number {int(number)}"

    def hashed(self) -> list[str]:
        return [self._number(), self._exact()]

    def compared(self) -> list[str]:
        return [self._number()]

    def assigned(self) -> str:
        return self._number()

    def literal(self, value: str) -> str:
        found = _NUMBERED.fullmatch(value)
        return found[1] if found else quote_text(value)

    def server_literal(self) -> str:
        return f"IFNULL({self._number()}, 'NULL')"

    def _number(self) -> str:
        return f"({self._name} | 0)"


class _UntypedJson(Codec):
    """A JSON document, of which only the text is known."""

    def hashed(self) -> list[str]:
        text = f"CONCAT({self._exact()}, ',')"
        for end in ",]}":  # MySQL 5.7 prints a whole double without ".0"
            text = f"REPLACE({text}, '.0{end}', '{end}')"
        return [f"SHA2({text}, 256)"]

    def literal(self, value: str) -> str:
        try:
            return json_literal(value)
        except UnwritableJson as error:
            raise CommandFailed(
                f"the column {self._column.name} holds {error}, which no statement can write again. Convert such"
                " values to strings, as `SET c = CAST(c AS CHAR)` does"
            ) from None

    def server_literal(self) -> None:
        return None


class _Json(_UntypedJson):
    """A JSON document with the types of its scalars."""

    def selected(self) -> list[str]:
        return [self._exact(), types_of(self._name)]

    def decode(self, fields: Fields) -> Value:
        text, types = next(fields), next(fields) or b""
        return None if text is None else typed_text(text.decode(errors="backslashreplace"), types.decode())

    def hashed(self) -> list[str]:
        return [f"SHA2({each}, 256)" for each in self.selected()]

    def compared(self) -> list[str]:
        # By itself, the list of types would be evaluated before its row is read.
        return [_bytes_of(f"CONCAT_WS('/', {', '.join(self.hashed())})")]


_CODECS: Final[Sequence[tuple[str, type[Codec]]]] = (
    (r"(enum|set)\(", _Choice),
    (rf".*{CHARSET}\w+$", _Text),
    (r"(var)?binary|\w*blob|geom|(multi)?(point|linestring|polygon)|vector", _Binary),
    (r"float|double", _Floating),
    (r"bit", _Bit),
    (r"(tiny|small|medium|big)?int\b|decimal|year", _Exact),
    (r"timestamp", _Timestamp),
    (r"json$", _Json),
    (r"json", _UntypedJson),
)


@cache
def codec_of(column: Column, alias: str = "") -> Codec:
    return next((kind for pattern, kind in _CODECS if re.match(pattern, column.type)), Codec)(column, alias)


def literal(column: Column, value: Value) -> str:
    """Return the SQL for a value that was read from the column. Raises CommandFailed if there is none."""
    return "NULL" if value is None else codec_of(column).literal(value)
