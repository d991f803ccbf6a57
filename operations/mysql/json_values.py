"""Moves MySQL's JSON documents without loss. Pure.

No SQL function returns a document's stored bytes. Its text lacks the types: a date looks like a string, and a decimal
like a double. MySQL's parser also rounds doubles that have many digits. So a document is read as its text and the
types of its scalars, and is written as an expression wherever parsing the text would give something else.
"""

import json
import re
from base64 import b64decode
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

from operations.mysql.quoting import quote_text

_SCALAR: Final = re.compile(r'"(?:[^"\\]++|\\.)*+":?|-?[0-9][0-9.e+-]*')
"""A string, a key or a number. Only a key ends with a colon."""
_TYPES_START: Final = " /* "
_TYPES_END: Final = " */"
_BINARY_START: Final = "base64:type15:"
_CASTS: Final = {
    "INTEGER": "SIGNED",
    "UNSIGNED INTEGER": "UNSIGNED",
    "DATE": "DATE",
    "TIME": "TIME(6)",
    "DATETIME": "DATETIME(6)",
}


class UnwritableJson(ValueError):
    """A document has a value that no SQL expression returns."""


class _Number(str):
    """A number, as the document spells it."""


def types_of(document: str) -> str:
    """Return an expression that lists the types of the document's strings and numbers, in the order of its text."""
    return (
        "(SELECT GROUP_CONCAT(JSON_TYPE(sixfold_node) ORDER BY sixfold_place) FROM JSON_TABLE("
        f"JSON_EXTRACT({document}, '$**[0]'), '$[*]' COLUMNS (sixfold_place FOR ORDINALITY, sixfold_node JSON PATH '$')"
        ") sixfold_nodes WHERE JSON_TYPE(sixfold_node) NOT IN ('OBJECT', 'ARRAY', 'BOOLEAN', 'NULL'))"
    )


def typed_text(text: str, types: str) -> str:
    """Return the text, followed by a comment with the types unless the text implies all of them."""
    is_implied = types == ",".join(map(_implied_type, _scalars(text)))
    return text if is_implied else f"{text}{_TYPES_START}{types}{_TYPES_END}"


def json_literal(value: str) -> str:
    """Return the SQL for a result of `typed_text`. Raises UnwritableJson."""
    text, _, listed = (
        value.removesuffix(_TYPES_END).rpartition(_TYPES_START)
        if value.endswith(_TYPES_END)
        else (value, "", None)
    )
    scalars = _scalars(text)
    if listed is None and all(map(_parses_exactly, scalars)):
        return quote_text(text)
    types = list(map(_implied_type, scalars)) if listed is None else listed.split(",")
    if len(types) != len(scalars):
        raise UnwritableJson(f"a JSON document whose types the server lists as {listed!r:.80}")
    tree = json.loads(text, parse_int=_Number, parse_float=_Number)
    return f"JSON_EXTRACT({_expression([tree], iter(types))}, '$[0]')"


def _scalars(text: str) -> list[str]:
    return [each for each in _SCALAR.findall(text) if each[-1] != ":"]


def _implied_type(scalar: str) -> str:
    """Return the type that MySQL's parser chooses, or DECIMAL for digits that no integer or double prints."""
    if scalar[0] == '"':
        return "STRING"
    if scalar.lstrip("-").isdigit():
        number = int(scalar)
        if not -(2**63) <= number < 2**64:
            return "DECIMAL"
        return "UNSIGNED INTEGER" if number >= 2**32 else "INTEGER"
    if "e" in scalar or (shortest := repr(float(scalar))) == scalar:
        return "DOUBLE"
    is_double = "e" in shortest and scalar[-1] != "0" and Decimal(shortest) == Decimal(scalar)
    return "DOUBLE" if is_double else "DECIMAL"


def _parses_exactly(scalar: str) -> bool:
    """The parser divides the digits by a power of ten, which is exact while a double can hold both."""
    kind = _implied_type(scalar)
    return kind != "DECIMAL" and (kind != "DOUBLE" or (len(scalar) <= 16 and "e" not in scalar))


def _expression(node: Any, types: Iterator[str]) -> str:
    if isinstance(node, dict):
        members = (f"{quote_text(key)}, {_expression(value, types)}" for key, value in node.items())
        return f"JSON_OBJECT({', '.join(members)})"
    if isinstance(node, list):
        return f"JSON_ARRAY({', '.join(_expression(each, types) for each in node)})"
    if isinstance(node, str):
        return _scalar_expression(node, next(types))
    return f"CAST('{json.dumps(node)}' AS JSON)"


def _scalar_expression(text: str, kind: str) -> str:
    if kind == "STRING":
        return quote_text(text)
    if kind == "TIME" and int(text.lstrip("-").partition(":")[0]) >= 24:  # MySQL prints such a time wrongly
        raise UnwritableJson("a TIME of 24 hours or more inside a JSON document")
    if kind in _CASTS:
        return f"CAST({quote_text(text)} AS {_CASTS[kind]})"
    if kind == "DOUBLE" and isinstance(text, _Number):
        return text if "e" in text else f"{text}e0"
    if kind == "DECIMAL" and isinstance(text, _Number):
        return text if "." in text else f"CAST('{text}' AS DECIMAL(65))"
    if kind == "BLOB" and text.startswith(_BINARY_START):
        return f"X'{b64decode(text.removeprefix(_BINARY_START)).hex()}'"
    raise UnwritableJson(f"a value of the type {kind} inside a JSON document")
