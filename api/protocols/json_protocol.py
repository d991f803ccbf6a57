"""Reads the JSON body of a request, and checks it against botocore's model of the operation.

Messages name the field, never its value: that may be a secret.
"""

import base64
import json
import sys
from functools import cache
from typing import Any, Final

import botocore.session
from botocore.model import ServiceModel, Shape

from api.errors import ApiError

_TYPES: Final[dict[str, tuple[str, tuple[type, ...]]]] = {
    "structure": ("an object", (dict,)),
    "map": ("an object", (dict,)),
    "list": ("a list", (list,)),
    "string": ("a string", (str,)),
    "blob": ("a string in base64", (str,)),
    "boolean": ("true or false", (bool,)),
    "integer": ("a whole number", (int,)),
    "long": ("a whole number", (int,)),
    "double": ("a number", (int, float)),
    "timestamp": ("a number of seconds since 1970", (int, float)),
}


class _BadBody(Exception):
    """The request body does not match the operation's model."""


@cache
def service_model(service: str) -> ServiceModel:
    """Return botocore's model of the service. The first call reads files."""
    return botocore.session.get_session().get_service_model(service)


def read_json(service: str, operation: str, body: bytes, error_code: str) -> dict[str, Any]:
    """Parse and validate a body. Null fields are omitted, and blobs stay in base64.

    Raises ApiError with `error_code`, because each service has its own code for a malformed request.
    """
    shape = service_model(service).operation_model(operation).input_shape
    try:
        fields: dict[str, Any] = _checked(shape, json.loads(body or b"{}"), "the body")
    except (ValueError, RecursionError):
        raise ApiError(error_code, "the body is not JSON") from None
    except _BadBody as error:
        raise ApiError(error_code, str(error)) from None
    return fields


def _checked(shape: Shape, value: Any, name: str) -> Any:
    kind = shape.type_name
    if kind == "double" and value in ("NaN", "Infinity", "-Infinity"):
        return value
    expected, types = _TYPES[kind]
    if type(value) not in types:
        raise _BadBody(f"{name} must be {expected}")
    if kind == "structure":
        return _checked_members(shape, value, name)
    if kind == "map":
        return {
            _checked(shape.key, key, f"each key of {name}"): _checked(shape.value, each, f"each of {name}")
            for key, each in value.items()
        }
    if kind == "list":
        return [_checked(shape.member, each, f"each of {name}") for each in value]
    if isinstance(value, str):
        _check_text(shape, value, name)
    elif kind == "double":  # JavaScript writes 1e20 with all its digits, which parse as an int
        if abs(value) > sys.float_info.max:
            raise _BadBody(f"{name} does not fit into a double")
    elif isinstance(value, int) and not -(2**63) <= value < 2**63:
        raise _BadBody(f"{name} does not fit into 64 bits")
    return value


def _checked_members(shape: Shape, value: dict[str, Any], name: str) -> dict[str, Any]:
    given = {key: each for key, each in value.items() if each is not None}
    if unknown := [key for key in given if key not in shape.members]:
        raise _BadBody(f"{name} has no field {unknown[0][:64]!a}, only {', '.join(shape.members)}")
    if missing := [key for key in shape.required_members if key not in given]:
        raise _BadBody(f"{name} lacks {', '.join(missing)}")
    return {key: _checked(shape.members[key], each, key) for key, each in given.items()}


def _check_text(shape: Shape, text: str, name: str) -> None:
    is_blob = shape.type_name == "blob"
    try:
        data = text.encode()
        size = len(base64.b64decode(data, validate=True) if is_blob else text)
    except ValueError:
        raise _BadBody(f"{name} is not valid {'base64' if is_blob else 'Unicode'}") from None
    unit = "bytes" if is_blob else "characters"
    if size > shape.metadata.get("max", size):
        raise _BadBody(f"{name} may have at most {shape.metadata['max']} {unit}")
    if size < shape.metadata.get("min", 0):
        raise _BadBody(f"{name} needs at least {shape.metadata['min']} {unit}")
    if text not in shape.metadata.get("enum", [text]):
        raise _BadBody(f"{name} must be one of {', '.join(shape.metadata['enum'])}")
