"""Converts between PostgreSQL's types and the Data API's. Pure."""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple

from api.data.parameters import Parameter
from api.data.results import Array, Column
from api.errors import ApiError, bad_request

_HINT_OIDS: Final = {
    "DATE": 1082,
    "TIME": 1083,
    "TIMESTAMP": 1114,
    "DECIMAL": 1700,
    "JSON": 114,
    "UUID": 2950,
}
_VALUE_OIDS: Final = {bool: 16, int: 20, float: 701, str: 1043, bytes: 17, type(None): 0}

_JDBC_TYPES: Final = {
    **{"bool": -7, "bit": -7, "int2": 5, "int4": 4, "int8": -5, "oid": -5, "float4": 7, "float8": 8},
    **{"numeric": 2, "money": 8, "bpchar": 1, "char": 1, "varchar": 12, "text": 12, "name": 12, "bytea": -2},
    **{"date": 91, "time": 92, "timetz": 92, "timestamp": 93, "timestamptz": 93, "xml": 2009},
}
_JDBC_OTHER: Final = 1111
_JDBC_ARRAY: Final = 2003
_DIGITS: Final = {"bool": 1, "int2": 5, "int4": 10, "int8": 19, "float4": 8, "float8": 17}
_KINDS: Final = {"bool": bool, "int2": int, "int4": int, "int8": int, "float4": float, "float8": float}
_ITEM: Final = r'"((?:[^"\\]|\\.)*+)"|([^{}%s]+)|(\{)'


class PostgresValue(NamedTuple):
    """A bind parameter for libpq."""

    oid: int
    """With 0, PostgreSQL infers the type."""
    data: bytes | None
    binary: bool = False


class ColumnSource(NamedTuple):
    """The catalog information for a result column. An array type's name is `_` and its element type."""

    type_name: str
    item_type: str = ""
    schema: str = ""
    table: str = ""
    not_null: bool = False
    is_auto_increment: bool = False
    delimiter: str = ","
    """What separates the elements of an array: `;` for boxes, and `:` for PostGIS's types."""


def bound(parameter: Parameter) -> PostgresValue:
    value = parameter.value
    oid = _HINT_OIDS.get(parameter.hint) or _VALUE_OIDS[type(value)]
    if value is None or isinstance(value, bytes):
        return PostgresValue(oid, value, binary=value is not None)
    return PostgresValue(oid, without_nul(str(value)))


def without_nul(text: str) -> bytes:
    """Encode the text and reject NUL, at which libpq would silently truncate it."""
    if "\0" in text:
        raise bad_request("PostgreSQL's text cannot hold U+0000. Send such data as a blobValue.")
    return text.encode()


def column(label: str, modifier: int, source: ColumnSource) -> Column:
    name, item = source.type_name, source.item_type
    precision, scale = _size(item or name, modifier)
    metadata = {
        "name": label,
        "label": label,
        "typeName": name,
        "type": _JDBC_ARRAY if item else _JDBC_TYPES.get(name, _JDBC_OTHER),
        "arrayBaseColumnType": _JDBC_TYPES.get(item, _JDBC_OTHER) if item else 0,
        "schemaName": source.schema,
        "tableName": source.table,
        "nullable": int(not source.not_null) if source.table else 2,
        "isAutoIncrement": source.is_auto_increment,
        "isSigned": name == "numeric" or _KINDS.get(name) in (int, float),
        "isCurrency": name == "money",
        "isCaseSensitive": _JDBC_TYPES.get(name, _JDBC_OTHER) in (1, 12, _JDBC_OTHER),
        "precision": precision,
        "scale": scale,
    }
    read_as = "bool" if (item or name, modifier) == ("bit", 1) else item or name
    read = partial(_array, read_as, source.delimiter) if item else _READERS.get(read_as, str)
    return Column(metadata, lambda data: read(data.decode(errors="replace")))


def _size(name: str, modifier: int) -> tuple[int, int]:
    if name == "numeric" and modifier >= 4:
        return (modifier - 4) >> 16, (((modifier - 4) & 0x7FF) ^ 0x400) - 0x400
    if name in ("varchar", "bpchar") and modifier >= 4:
        return modifier - 4, 0
    if name in ("time", "timetz", "timestamp", "timestamptz"):
        return 0, modifier if modifier >= 0 else 6
    return _DIGITS.get(name, 0), 0


def _in_utc(text: str) -> str:
    """Format a timestamptz as Aurora does: in UTC, without a zone."""
    if text.endswith("+00"):
        return text.removesuffix("+00")
    try:
        return str(datetime.fromisoformat(text).astimezone(UTC).replace(tzinfo=None))
    except (ValueError, OverflowError):
        return text  # infinity, or a year outside Python's range


def _bytes(text: str) -> bytes:
    if not text.startswith("\\x"):
        raise ApiError("UnsupportedResultException", "The Data API needs the setting bytea_output = hex.")
    return bytes.fromhex(text[2:])


_READERS: Final[dict[str, Callable[[str], Any]]] = {
    **_KINDS,
    "bool": lambda text: text in ("t", "1"),  # bit(1) is read as a boolean too
    "numeric": Decimal,
    "bytea": _bytes,
    "timestamptz": _in_utc,
}


def _array(item_type: str, delimiter: str, text: str) -> Array:
    read = str if item_type in ("numeric", "bytea") else _READERS.get(item_type, str)
    inside = text[text.index("{") + 1 : -1]  # bounds such as [0:1]= may precede it
    items = []
    for item in re.finditer(_ITEM % re.escape(delimiter), inside, re.DOTALL):
        quoted, bare, nested = item.groups()
        if nested:
            raise ApiError(
                "UnsupportedResultException",
                "The result has an array of arrays. Cast it to text, or use to_json.",
            )
        if quoted is not None:
            items.append(read(re.sub(r"\\(.)", r"\1", quoted, flags=re.DOTALL)))
        else:
            items.append(None if bare == "NULL" else read(bare))
    return Array(_KINDS.get(item_type, str), items)
