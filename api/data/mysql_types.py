"""Converts between MySQL's types and the Data API's. Pure."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final, NamedTuple

from api.data.parameters import Parameter
from api.data.results import Column
from api.errors import ApiError, bad_request

_NOT_NULL, _UNSIGNED, _BINARY, _AUTO_INCREMENT = 1, 32, 128, 512
_NO_CHARSET: Final = 63


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise ApiError(
            "UnsupportedResultException",
            "The result is not in UTF-8. Do not change the session's character set.",
        ) from None


def _boolean(data: bytes) -> bool | int:
    """Read a BOOLEAN, which is TINYINT(1) and can hold other numbers too."""
    return bool(int(data)) if data in (b"0", b"1") else int(data)


@dataclass(frozen=True)
class Bits:
    """The parser of a BIT column.

    MySQL sends a stored value as bytes, but the result of COALESCE, GREATEST and a few others as digits, and
    describes both alike.
    """

    width: int
    is_stored: bool

    def __call__(self, data: bytes) -> bool | int:
        if self.is_ambiguous(data) and not self.is_stored:
            raise ApiError(
                "UnsupportedResultException",
                "MySQL sends this BIT value in a form that has two meanings. Cast it to UNSIGNED.",
            )
        number = int.from_bytes(data) if self._may_be_bytes(data) else int(data)
        return bool(number) if self.width == 1 else number

    def is_ambiguous(self, data: bytes) -> bool:
        may_be_digits = data.isdigit() and data == b"%d" % int(data)
        return may_be_digits and self._may_be_bytes(data)

    def _may_be_bytes(self, data: bytes) -> bool:
        return not data.isdigit() or (
            len(data) == (self.width + 7) // 8 and not int.from_bytes(data) >> self.width
        )


class _Type(NamedTuple):
    """A MySQL type's name, JDBC type code and parser."""

    name: str
    jdbc: int
    read: Callable[[bytes], Any] = _text


_TYPES: Final = {
    1: _Type("TINYINT", -6, int),
    2: _Type("SMALLINT", 5, int),
    3: _Type("INT", 4, int),
    4: _Type("FLOAT", 7, float),
    5: _Type("DOUBLE", 8, float),
    6: _Type("NULL", 0),
    7: _Type("TIMESTAMP", 93),
    8: _Type("BIGINT", -5, int),
    9: _Type("MEDIUMINT", 4, int),
    10: _Type("DATE", 91),
    11: _Type("TIME", 92),
    12: _Type("DATETIME", 93),
    13: _Type("YEAR", 91),
    16: _Type("BIT", -7),
    245: _Type("JSON", -1),
    246: _Type("DECIMAL", 3, lambda data: Decimal(data.decode())),
    255: _Type("GEOMETRY", -2, bytes),
}
_STRINGS: Final = {
    253: (_Type("VARCHAR", 12), _Type("VARBINARY", -3, bytes)),
    254: (_Type("CHAR", 1), _Type("BINARY", -2, bytes)),
}
_LONG_STRINGS: Final = (_Type("TEXT", -1), _Type("BLOB", -4, bytes))
_TINYINT, _BIT = 1, 16


def literal(parameter: Parameter) -> str:
    """Return a literal for `SET @variable`. Text is hex-encoded, so no sql_mode or character set can misread
    it.
    """
    match parameter.value:
        case None:
            return "NULL"
        case bool() | int() as number:
            return str(int(number))
        case float() as number:
            if not math.isfinite(number):
                raise bad_request("MySQL has neither NaN nor Infinity.")
            return f"{number:.17e}"
        case bytes() as data:
            return f"_binary X'{data.hex()}'"
        case text if parameter.hint == "DECIMAL":
            return _decimal(text)
        case text:
            return f"_utf8mb4 X'{text.encode().hex()}'"


def cast_of(parameter: Parameter) -> str:
    """Return the type to cast a placeholder to, or "". MySQL would take JSON and binary data for text."""
    if isinstance(parameter.value, bytes):
        return "BINARY"
    return "JSON" if parameter.hint == "JSON" else ""


def _decimal(text: str) -> str:
    """Format a decimal without an exponent, which would make MySQL read it as a double."""
    digits = format(Decimal(text), "f")
    if sum(map(str.isdigit, digits)) > 65:
        raise bad_request("MySQL's DECIMAL has at most 65 digits.")
    return digits


def column(field: Any) -> Column:
    """Convert the driver's description of a column."""
    code, unsigned = field.type_code, bool(field.flags & _UNSIGNED)
    is_string, is_binary = code not in _TYPES, field.charsetnr == _NO_CHARSET
    kind = _STRINGS.get(code, _LONG_STRINGS)[is_binary] if is_string else _TYPES[code]
    if code == _BIT:
        kind = kind._replace(read=Bits(field.length, is_stored=bool(field.db and field.org_table)))
    elif (code, field.length) == (_TINYINT, 1):
        kind = _Type("BIT", -7, _boolean)
    is_number = kind.read in (int, float) or kind.name == "DECIMAL"
    precision = field.length // 4 if is_string and not is_binary else field.length
    if kind.name == "DECIMAL":
        precision -= bool(field.scale) + (not unsigned)  # the length counts the point and the sign
    metadata = {
        "name": field.org_name or field.name,
        "label": field.name,
        "typeName": kind.name + " UNSIGNED" * (is_number and unsigned),
        "type": kind.jdbc,
        "arrayBaseColumnType": 0,
        "schemaName": _text(field.db),
        "tableName": field.org_table,
        "nullable": int(not field.flags & _NOT_NULL),
        "isAutoIncrement": bool(field.flags & _AUTO_INCREMENT),
        "isSigned": is_number and not unsigned,
        "isCurrency": False,
        "isCaseSensitive": is_string and bool(field.flags & _BINARY),
        "precision": min(precision, 2**31 - 1),
        "scale": field.scale if field.scale < 31 else 0,
    }
    return Column(metadata, kind.read)
