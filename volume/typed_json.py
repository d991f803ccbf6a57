"""Serializes dataclasses as JSON, keyed by field name or by stored_names.py.

A new field with a default therefore needs no migration.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Mapping
from dataclasses import fields
from functools import cache, partial
from itertools import starmap
from operator import call
from types import NoneType
from typing import Any, Final, cast, get_args, get_origin, get_type_hints

from volume.stored_names import stored_name

MALFORMED: Final = (ValueError, TypeError, KeyError, AttributeError)
"""The exceptions that `typed` raises for malformed input."""


@cache
def stored_fields(kind: Any) -> dict[str, tuple[str, Any]]:
    """Return the name and the type of each field of a dataclass, by its stored name."""
    types = get_type_hints(kind)
    return {stored_name(kind.__name__, each.name): (each.name, types[each.name]) for each in fields(kind)}


def as_json(value: Any, optional: Mapping[type, Collection[str]] = {}) -> bytes:
    """`optional` lists, by class, the fields that are left out while they have their defaults."""
    return json.dumps(value, default=partial(_plain, optional), separators=(",", ":")).encode()


def as_object(value: Any) -> dict[str, Any]:
    return {field.name: getattr(value, field.name) for field in fields(value)}


def _plain(optional: Mapping[type, Collection[str]], value: Any) -> Any:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    kind: Any = type(value)
    left_out = optional.get(kind, ())
    return {
        key: getattr(value, name)
        for key, (name, _) in stored_fields(kind).items()
        if name not in left_out or getattr(value, name) != kind.__dataclass_fields__[name].default
    }


def typed(kind: Any, value: Any) -> Any:
    """Turn parsed JSON into an `X | None`, a tuple, a dataclass, an enum, bytes or a plain value."""
    return _decoder(kind)(value)


@cache
def _decoder(kind: Any) -> Callable[[Any], Any]:
    inner = get_args(kind)
    if NoneType in inner:
        present = _decoder(inner[0])
        return lambda value: None if value is None else present(value)
    if get_origin(kind) is tuple:
        parts = [_decoder(each) for each in inner if each is not ...]
        if inner[-1] is ...:
            return lambda value: tuple(map(parts[0], value))
        return lambda value: tuple(starmap(call, zip(parts, value, strict=True)))
    if not hasattr(kind, "__dataclass_fields__"):
        return b64decode if kind is bytes else cast(Callable[[Any], Any], kind)
    known = {key: (name, _decoder(each)) for key, (name, each) in stored_fields(kind).items()}
    return lambda value: kind(**{known[key][0]: known[key][1](each) for key, each in value.items()})
