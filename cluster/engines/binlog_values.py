"""Converts the values of the binary log's row images to SQL literals. Pure.

The formats are those of MySQL's log_event.cc (`log_event_print_value`) and json_binary.h.
"""

import json
import struct
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

_FLOAT, _DOUBLE, _DATE, _YEAR, _VARCHAR, _BIT, _TIMESTAMP, _DATETIME, _TIME = 4, 5, 10, 13, 15, 16, 17, 18, 19
_VECTOR, _JSON, _DECIMAL, _ENUM, _SET, _BLOB, _CHAR, _GEOMETRY = 242, 245, 246, 247, 248, 252, 254, 255

_INTEGER_BYTES: Final = {1: 1, 2: 2, 9: 3, 3: 4, 8: 8}
_FIXED_BYTES: Final = {**_INTEGER_BYTES, _FLOAT: 4, _DOUBLE: 8, _DATE: 3, _YEAR: 1}
_SECONDS_BYTES: Final = {_TIMESTAMP: 4, _DATETIME: 5, _TIME: 3}
_LONG: Final = (_VECTOR, _JSON, _BLOB, _GEOMETRY)
_DIGITS_BYTES: Final = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)

METADATA_BYTES: Final = dict.fromkeys((_FLOAT, _DOUBLE, *_SECONDS_BYTES, *_LONG), 1) | dict.fromkeys(
    (_VARCHAR, _BIT, _DECIMAL, _CHAR), 2
)


class LoggedColumn(NamedTuple):
    """A column as a Table_map event describes it."""

    type: int
    metadata: bytes

    def extent(self, data: bytes, at: int) -> tuple[int, int]:
        """Return where the value at this offset begins and ends. Raises LookupError for an unknown type."""
        kind, metadata = self
        if kind in _FIXED_BYTES:
            return at, at + _FIXED_BYTES[kind]
        if kind == _DECIMAL:
            return at, at + sum(_DIGITS_BYTES[digits] for part in _digit_groups(metadata) for digits in part)
        if kind == _BIT:
            return at, at + metadata[1] + bool(metadata[0])
        if kind == _CHAR and metadata[0] in (_ENUM, _SET):
            return at, at + metadata[1]
        if kind == _CHAR:  # two bits of the real type are the high bits of the length, inverted
            prefix = 1 if metadata[0] & 0x30 == 0x30 else 2
        elif kind == _VARCHAR:
            prefix = 2 if metadata[1] else 1
        elif kind in _LONG:
            prefix = metadata[0]
        else:
            return at, at + _SECONDS_BYTES[kind] + (metadata[0] + 1) // 2
        return at + prefix, at + prefix + little(data[at : at + prefix])

    def literal(self, value: bytes, *, is_unsigned: bool) -> str:
        """Return a literal that stores this value in a column of the same type, in a session in UTC."""
        kind, metadata = self
        if kind in _INTEGER_BYTES or (kind == _CHAR and metadata[0] in (_ENUM, _SET)):
            return str(int.from_bytes(value, "little", signed=kind != _CHAR and not is_unsigned))
        if kind in (_FLOAT, _DOUBLE):
            return f"{struct.unpack('<f' if kind == _FLOAT else '<d', value)[0]:.17e}"
        if kind == _YEAR:
            return str(value[0] and 1900 + value[0])
        if kind == _DATE:
            return f"'{little(value) >> 9:04}-{little(value) >> 5 & 15:02}-{value[0] & 31:02}'"
        if kind in _SECONDS_BYTES:
            return f"'{_time(kind, value)}'"
        if kind == _DECIMAL:
            return _decimal(metadata, value)
        if kind == _JSON:
            document = json.dumps(_json(value[0], memoryview(value)[1:]) if value else None)
            return f"_utf8mb4 x'{document.encode().hex()}'"
        return f"x'{value.hex()}'"


def little(data: bytes | memoryview) -> int:
    return int.from_bytes(data, "little")


def _digit_groups(metadata: bytes) -> tuple[list[int], list[int]]:
    """Return the sizes of a DECIMAL's groups of digits, before and after the point."""
    whole, scale = metadata[0] - metadata[1], metadata[1]
    return [whole % 9, *[9] * (whole // 9)], [*[9] * (scale // 9), scale % 9]


def _decimal(metadata: bytes, value: bytes) -> str:
    is_negative, parts = not value[0] & 0x80, []
    rest = bytes(each ^ (0xFF if is_negative else 0) for each in (value[0] ^ 0x80, *value[1:]))
    for groups in _digit_groups(metadata):
        parts.append("")
        for digits in filter(None, groups):
            parts[-1] += f"{int.from_bytes(rest[: _DIGITS_BYTES[digits]]):0{digits}}"
            rest = rest[_DIGITS_BYTES[digits] :]
    return f"'{'-' * is_negative}0{parts[0]}.{parts[1]}0'"


def _time(kind: int, value: bytes) -> str:
    number = int.from_bytes(value) - (0 if kind == _TIMESTAMP else 1 << 8 * len(value) - 1)
    fraction_bytes = len(value) - _SECONDS_BYTES[kind]
    whole, fraction = divmod(abs(number), 1 << 8 * fraction_bytes)
    after = f".{fraction * 100 ** (3 - fraction_bytes):06}"
    if kind == _TIMESTAMP:
        return f"{datetime.fromtimestamp(whole, UTC):%Y-%m-%d %H:%M:%S}{after}" if whole else "0000-00-00"
    clock = f"{whole >> 6 & 63:02}:{whole & 63:02}{after}"
    if kind == _TIME:
        return f"{'-' * (number < 0)}{whole >> 12}:{clock}"
    year, month = divmod(whole >> 22, 13)
    return f"{year:04}-{month:02}-{whole >> 17 & 31:02} {whole >> 12 & 31:02}:{clock}"


_JSON_LITERAL, _JSON_STRING = 4, 12
_JSON_NUMBERS: Final = {5: "<h", 6: "<H", 7: "<i", 8: "<I", 9: "<q", 10: "<Q", 11: "<d"}


def _json(kind: int, data: memoryview) -> Any:
    """Return a JSON value. MySQL's own types inside a document, such as dates, become null."""
    if kind < _JSON_LITERAL:
        return _json_container(data, is_object=kind < 2, size=4 if kind % 2 else 2)
    if kind == _JSON_LITERAL:
        return (None, True, False)[data[0]]
    if kind in _JSON_NUMBERS:
        return struct.unpack_from(_JSON_NUMBERS[kind], data)[0]
    if kind != _JSON_STRING:
        return None
    start = next(at for at, each in enumerate(data, 1) if each < 0x80)
    length = sum((each & 0x7F) << 7 * at for at, each in enumerate(data[:start]))
    return str(data[start : start + length], "utf-8")


def _json_container(data: memoryview, *, is_object: bool, size: int) -> Any:
    """`size` is that of its counts and offsets."""
    count, at, keys, values = little(data[:size]), 2 * size, [], []
    for _ in range(count * is_object):
        start, length = little(data[at : at + size]), little(data[at + size : at + size + 2])
        keys.append(str(data[start : start + length], "utf-8"))
        at += size + 2
    for _ in range(count):
        kind, entry = data[at], data[at + 1 : at + 1 + size]
        is_inline = kind == _JSON_LITERAL or struct.calcsize(_JSON_NUMBERS.get(kind, "<q")) <= size
        values.append(_json(kind, entry if is_inline else data[little(entry) :]))
        at += 1 + size
    return dict(zip(keys, values, strict=True)) if is_object else values
