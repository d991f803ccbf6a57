"""What a statement returns: collected within the limits, then written as the Data API's answer. Pure."""

import base64
import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final, NamedTuple

from api.errors import ApiError

MAX_ROW_BYTES: Final = 64 * 1024
MAX_RESULT_BYTES: Final = 1024 * 1024
MAX_JSON_BYTES: Final = 10 * 1024 * 1024
MAX_MESSAGE_BYTES: Final = 16 * 1024 * 1024 - 2
"""A driver takes each row into memory as a whole. The connection is cut rather than read a longer one."""

_LENGTH_BYTES: Final = 4
"""What each value and each row counts besides its content, so that rows of nulls reach the limit, too."""

_LISTS: Final = {bool: "booleanValues", int: "longValues", float: "doubleValues", str: "stringValues"}
_FIELDS: Final = {bool: "booleanValue", int: "longValue", float: "doubleValue", str: "stringValue"}

Row = Sequence[bytes | None]


class Column(NamedTuple):
    metadata: dict[str, Any]
    """A ColumnMetadata of the Data API."""
    read: Callable[[bytes], Any]
    """Makes a bool, int, float, Decimal, str, bytes or Array of the engine's text."""


class Array(NamedTuple):
    kind: type
    """bool, int, float or str: an empty array has a kind, too."""
    items: list[Any]


@dataclass
class Rows:
    """Keeps rows until they pass a limit. From then on it keeps none, and `refusal` says why."""

    max_bytes: int = MAX_RESULT_BYTES
    kept: list[Row] = field(default_factory=list)
    size: int = 0
    refusal: ApiError | None = None

    def add(self, row: Row) -> None:
        if self.refusal:
            return
        size = sum(len(value) for value in row if value)
        self.size += size + _LENGTH_BYTES * (len(row) + 1)
        self.kept.append(row)
        if size > MAX_ROW_BYTES:
            self.refusal = row_too_large()
        elif self.size > self.max_bytes:
            self.refusal = _result_too_large(self.max_bytes)
        if self.refusal:
            self.kept.clear()


class Result(NamedTuple):
    columns: list[Column] | None = None
    """None if the statement is no query."""
    rows: Sequence[Row] = ()
    updated: int = 0
    generated: int = 0
    """MySQL's AUTO_INCREMENT value; 0: none."""


def row_too_large() -> ApiError:
    return ApiError(
        "UnsupportedResultException",
        f"Packet for query is too large: a row may have {MAX_ROW_BYTES // 1024} KiB. Read long values in parts.",
    )


def _result_too_large(max_bytes: int) -> ApiError:
    """Clients look for one of these two sentences, and then read in pages."""
    return ApiError(
        "BadRequestException",
        "Database response exceeded size limit. Database returned more than the allowed response size limit"
        f" of {max_bytes >> 20} MiB: use LIMIT or a cursor.",
    )


def generated_fields(result: Result) -> list[dict[str, Any]]:
    return [_field(_chosen(result.generated, {}))] if result.generated else []


def answer(result: Result, request: Mapping[str, Any]) -> dict[str, Any]:
    """The answer of ExecuteStatement."""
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
    """The value in the type that `resultSetOptions` asks for. A number that a long cannot hold stays text."""
    if isinstance(value, Decimal):
        if options.get("decimalReturnType") != "DOUBLE_OR_LONG":
            return format(value, "f")
        whole = value.as_tuple().exponent == 0 and abs(value) < 2**63
        return int(value) if whole else float(value)
    if type(value) is int and (options.get("longReturnType") == "STRING" or value >= 2**63):
        return str(value)
    return value


def _field(value: Any) -> dict[str, Any]:
    """`isNull` is never false: some clients take any field that has it for null."""
    if value is None:
        return {"isNull": True}
    if isinstance(value, Array):
        return {"arrayValue": {_LISTS[value.kind]: _plain(value)}}
    return {_FIELDS.get(type(value), "blobValue"): _plain(value)}


def _plain(value: Any) -> Any:
    """The value as JSON can hold it."""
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
        raise ApiError("BadRequestException", "For JSON, each column needs a name of its own: use AS.")
    objects, size = [], 1
    for row in rows:
        record = dict(zip(labels, map(_plain, row), strict=True))
        objects.append(json.dumps(record, ensure_ascii=False, separators=(",", ":")))
        size += len(objects[-1].encode()) + 1
        if size > MAX_JSON_BYTES:
            raise _result_too_large(MAX_JSON_BYTES)
    return f"[{','.join(objects)}]"
