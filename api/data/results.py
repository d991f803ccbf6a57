"""Collects a statement's result within the limits, and encodes it as the Data API's response. Pure."""

import base64
import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final, NamedTuple

from api.errors import ApiError, bad_request

MAX_ROW_BYTES: Final = 64 * 1024
MAX_RESULT_BYTES: Final = 1024 * 1024
MAX_JSON_BYTES: Final = 10 * 1024 * 1024
MAX_MESSAGE_BYTES: Final = 16 * 1024 * 1024 - 2
"""A driver holds each row in memory whole, so the connection is closed rather than reading a longer one."""

_LENGTH_BYTES: Final = 4
"""A fixed cost for each value and each row, so that rows of nulls reach the limit too."""

_HAS_RUN: Final = "A statement that changes data may have taken effect."

_LISTS: Final = {bool: "booleanValues", int: "longValues", float: "doubleValues", str: "stringValues"}
_FIELDS: Final = {bool: "booleanValue", int: "longValue", float: "doubleValue", str: "stringValue"}

Row = Sequence[bytes | None]


class Column(NamedTuple):
    """A result column's metadata and parser."""

    metadata: dict[str, Any]
    """A ColumnMetadata of the Data API."""
    read: Callable[[bytes], Any]
    """Parses the engine's text into a bool, int, float, Decimal, str, bytes or Array."""


class Array(NamedTuple):
    """A one-dimensional array value."""

    kind: type
    """The element type, which an empty array needs too: bool, int, float or str."""
    items: list[Any]


@dataclass
class Rows:
    """A bounded row buffer. Once a limit is exceeded, it keeps no rows, and `refusal` holds the error."""

    max_bytes: int = MAX_RESULT_BYTES
    kept: list[Row] = field(default_factory=list)
    size: int = 0
    refusal: ApiError | None = None

    def add(self, row: Row, encoding_bytes: int = 0) -> None:
        """`encoding_bytes` is what the engine's text format adds to the row's binary values."""
        if self.refusal:
            return
        size = sum(len(value) for value in row if value) - encoding_bytes
        self.size += size + _LENGTH_BYTES * (len(row) + 1)
        self.kept.append(row)
        if size > MAX_ROW_BYTES:
            self.refusal = row_too_large()
        elif self.size > self.max_bytes:
            self.refusal = _result_too_large(self.max_bytes)
        if self.refusal:
            self.kept.clear()


class DiscardedRows(Rows):
    """The row buffer of a batch. A batch returns no rows, so no limit applies to them."""

    def add(self, row: Row, encoding_bytes: int = 0) -> None:
        pass


class Result(NamedTuple):
    """The result of one statement."""

    columns: list[Column] | None = None
    """None if the statement is not a query."""
    rows: Sequence[Row] = ()
    updated: int = 0
    generated: int = 0
    """MySQL's AUTO_INCREMENT value, or 0 if there is none."""


def row_too_large() -> ApiError:
    return ApiError(
        "UnsupportedResultException",
        f"Packet for query is too large: a row may have {MAX_ROW_BYTES // 1024} KiB. Read long values in parts. {_HAS_RUN}",
    )


def _result_too_large(max_bytes: int) -> ApiError:
    """Build the error. Clients search for one of these two sentences, and then read in pages."""
    return bad_request(
        "Database response exceeded size limit. Database returned more than the allowed response size limit"
        f" of {max_bytes >> 20} MiB: use LIMIT or a cursor. {_HAS_RUN}"
    )


def generated_fields(result: Result) -> list[dict[str, Any]]:
    return [_field(_chosen(result.generated, {}))] if result.generated else []


def answer(result: Result, request: Mapping[str, Any]) -> dict[str, Any]:
    """Build the response of ExecuteStatement."""
    reply: dict[str, Any] = {"numberOfRecordsUpdated": result.updated}
    if result.columns is None:
        return reply | {"generatedFields": generated_fields(result)}
    options = request.get("resultSetOptions", {})
    rows = (
        [
            None if text is None else _chosen(column.read(text), options)
            for column, text in zip(result.columns, row, strict=True)
        ]
        for row in result.rows
    )
    if request.get("formatRecordsAs") == "JSON":
        return reply | {"formattedRecords": _formatted(result.columns, list(rows))}
    if request.get("includeResultMetadata"):
        reply["columnMetadata"] = [column.metadata for column in result.columns]
    return reply | {"records": [[_field(value) for value in row] for row in rows]}


def _chosen(value: Any, options: Mapping[str, str]) -> Any:
    """Convert the value as `resultSetOptions` requests. An integer that does not fit a long becomes text."""
    if isinstance(value, Decimal):
        if options.get("decimalReturnType") != "DOUBLE_OR_LONG":
            return format(value, "f")
        return _as_number(value)
    if type(value) is int and (options.get("longReturnType") == "STRING" or value >= 2**63):
        return str(value)
    return value


def _as_number(value: Decimal) -> int | float | str:
    """Convert to a long or a double. A number beyond the range of a double stays text, instead of infinity."""
    if value.as_tuple().exponent == 0 and -(2**63) <= value < 2**63:
        return int(value)
    return format(value, "f") if value.is_finite() and math.isinf(value) else float(value)


def _field(value: Any) -> dict[str, Any]:
    """Encode a Field. `isNull` is never false, because some clients treat any field that has it as null."""
    if value is None:
        return {"isNull": True}
    if isinstance(value, Array):
        return {"arrayValue": {_LISTS[value.kind]: _plain(value)}}
    return {_FIELDS.get(type(value), "blobValue"): _plain(value)}


def _plain(value: Any) -> Any:
    """Return the value in a form that JSON can hold."""
    if isinstance(value, Array):
        return [_plain(item) for item in value.items]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)  # NaN, Infinity or -Infinity, as a string
    return value


def _formatted(columns: list[Column], rows: list[list[Any]]) -> str:
    labels = [column.metadata["label"] for column in columns]
    if len(set(labels)) < len(labels):
        raise bad_request("For JSON, each column needs a name of its own: use AS.")
    objects, size = [], 1
    for row in rows:
        record = dict(zip(labels, map(_plain, row), strict=True))
        objects.append(json.dumps(record, ensure_ascii=False, separators=(",", ":")))
        size += len(objects[-1].encode()) + 1
        if size > MAX_JSON_BYTES:
            raise _result_too_large(MAX_JSON_BYTES)
    return f"[{','.join(objects)}]"
