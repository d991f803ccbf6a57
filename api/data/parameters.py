"""Validates and converts the SQL parameters of a request. Pure."""

import base64
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime, time
from typing import Any, Final, NamedTuple

from api.errors import bad_request

_DATE: Final = r"\d{4}-\d\d-\d\d"
_TIME: Final = r"\d\d:\d\d(:\d\d(\.\d{1,9})?)?"
_ZONE: Final = r"(Z|[+-]\d\d(:?\d\d)?)?"

_FORMS: Final = {
    "DATE": (_DATE, date.fromisoformat, "YYYY-MM-DD"),
    "TIME": (_TIME, time.fromisoformat, "HH:MM:SS[.FFF]"),
    "TIMESTAMP": (f"{_DATE}([ T]{_TIME}{_ZONE})?", datetime.fromisoformat, "YYYY-MM-DD HH:MM:SS[.FFF]"),
    "DECIMAL": (r"[+-]?(\d+(\.\d*)?|\.\d+)([eE][+-]?\d{1,3})?", str, "a number such as 12.50"),
}
"""For each type hint: its pattern, a range check, and the format for error messages. The engine checks JSON
and UUID.
"""


class Parameter(NamedTuple):
    """The value of a SQL parameter, with its optional type hint."""

    value: bool | int | float | str | bytes | None
    hint: str = ""
    """With a hint, the value is a string or None."""


Parameters = Mapping[str, Parameter]


def read_parameters(listed: Iterable[Mapping[str, Any]]) -> Parameters:
    """Convert parameters that have already been validated against the service model."""
    parameters: dict[str, Parameter] = {}
    for each in listed:
        name = each.get("name")
        if not name:
            raise bad_request("Every parameter needs a name.")
        if name in parameters:
            raise bad_request(f"The parameter {name} is given twice.")
        try:
            parameters[name] = _hinted(_value(each.get("value", {})), each.get("typeHint", ""))
        except ValueError as error:
            raise bad_request(f"Cannot use the parameter {name}: {error}.") from None
    return parameters


def _value(field: Mapping[str, Any]) -> Any:
    if "arrayValue" in field:
        raise ValueError("array parameters are not supported. Send a string such as {1,2}, and cast it")
    kinds = [kind for kind in field if kind != "isNull" or field[kind]]
    if len(kinds) != 1:
        raise ValueError(
            "give exactly one of isNull, booleanValue, longValue, doubleValue, stringValue, blobValue"
        )
    match kinds[0]:
        case "isNull":
            return None
        case "blobValue":
            return base64.b64decode(field["blobValue"])
        case "doubleValue":
            return float(field["doubleValue"])
        case kind:
            return field[kind]


def _hinted(value: Any, hint: str) -> Parameter:
    if not hint or value is None:
        return Parameter(value, hint)
    if hint == "DECIMAL" and type(value) in (int, float):
        value = repr(value)
    if not isinstance(value, str):
        raise ValueError(f"the typeHint {hint} needs a stringValue")
    if hint in _FORMS:
        _check_form(value, hint)
    if hint == "TIMESTAMP" and (moment := datetime.fromisoformat(value)).tzinfo:
        value = _in_utc(moment)  # PostgreSQL would drop the offset
    return Parameter(value, hint)


def _check_form(text: str, hint: str) -> None:
    form, check_ranges, expected = _FORMS[hint]
    if not re.fullmatch(form, text, re.ASCII):
        raise ValueError(f"write a {hint} as {expected}")
    check_ranges(text)


def _in_utc(moment: datetime) -> str:
    try:
        return str(moment.astimezone(UTC).replace(tzinfo=None))
    except OverflowError:
        raise ValueError("the year is out of range") from None
