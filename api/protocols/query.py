"""AWS's Query protocol (form requests, XML responses) for any service that botocore has a model of. Pure."""

import math
import re
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import parse_qsl
from xml.sax.saxutils import escape

from botocore.loaders import Loader
from botocore.model import ServiceModel

from api.current_request import REQUEST_ID
from api.errors import ApiError, invalid
from api.records import Fields

FORM_BYTES_MAX: Final = 256 * 1024
FORM_FIELDS_MAX: Final = 5000

_NOT_IN_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
_BITS: Final = {"integer": 31, "long": 63}

_Tree = dict[str, Any]
"""A form, split at the dots of its names. The key "" has the value of the name that ends here."""


class QueryCodec:
    """The Query protocol codec of one service.

    Times are seconds since 1970, and blobs stay in base64. The constructor reads the model from disk.
    """

    def __init__(self, service: str) -> None:
        self.model = ServiceModel(Loader().load_service_model(service, "service-2"), service)
        self._statuses = {
            shape.error_code: shape.metadata.get("error", {}).get("httpStatusCode", 400)
            for shape in self.model.error_shapes
        }

    def read(self, body: bytes) -> tuple[str, Fields]:
        """Return the action and its parameters. Raises ApiError."""
        tree = _tree(body)
        action = tree.pop("Action", {}).get("", "")
        tree.pop("Version", None)
        if action not in self.model.operation_names:
            raise ApiError("InvalidAction", f"{self.model.service_name} has no action {action!r}")
        shape = self.model.operation_model(action).input_shape
        members, required = (shape.members, shape.required_members) if shape else ({}, [])
        return action, _structure(members, required, tree, "")

    def write(self, action: str, answer: Fields) -> bytes:
        """Encode a response, omitting fields that are None or not in the action's output shape."""
        shape = self.model.operation_model(action).output_shape
        result = _xml(shape, answer, f"{action}Result") if shape else ""
        namespace = self.model.metadata.get("xmlNamespace", "")
        return (
            f'<{action}Response xmlns="{namespace}">{result}'
            f"<ResponseMetadata><RequestId>{REQUEST_ID.get()}</RequestId></ResponseMetadata></{action}Response>"
        ).encode()

    def status_of(self, error: ApiError) -> int:
        """Return the HTTP status that AWS uses for this error."""
        return int(self._statuses.get(error.code, error.status))


def error_xml(error: ApiError, service: str = "") -> bytes:
    """Encode an error. EC2 and S3 each have their own envelope."""
    side, id = "Sender" if error.status < 500 else "Receiver", REQUEST_ID.get()
    inner = f"<Error><Type>{side}</Type><Code>{error.code}</Code><Message>{_text(error.message)}</Message></Error>"
    if service == "ec2":
        return f"<Response><Errors>{inner}</Errors><RequestID>{id}</RequestID></Response>".encode()
    if service == "s3":
        return inner.encode()
    return f"<ErrorResponse>{inner}<RequestId>{id}</RequestId></ErrorResponse>".encode()


def _tree(body: bytes) -> _Tree:
    if len(body) > FORM_BYTES_MAX or body.count(b"&") >= FORM_FIELDS_MAX:
        raise ApiError(
            "RequestEntityTooLarge",
            f"a request has at most {FORM_BYTES_MAX} bytes and {FORM_FIELDS_MAX} fields",
            413,
        )
    try:
        pairs = parse_qsl(body.decode(), keep_blank_values=True, errors="strict")
    except UnicodeError:
        raise ApiError("MalformedQueryString", "the request is not in UTF-8") from None
    tree: _Tree = {}
    for name, value in pairs:
        node = tree
        for part in name.split("."):
            node = node.setdefault(part or ".", {})
        node[""] = value
    return tree


def _unknown(name: str) -> ApiError:
    return ApiError("UnknownParameter", f"this action has no parameter {name}")


def _value(shape: Any, tree: _Tree, path: str) -> Any:
    if shape.type_name == "structure":
        return _structure(shape.members, shape.required_members, tree, f"{path}.")
    if shape.type_name == "list":
        items = _numbered(tree, _wire_name(shape.member, "member"), path)
        return [_value(shape.member, item, where) for where, item in items]
    if shape.type_name == "map":
        members = {"key": shape.key, "value": shape.value}
        entries = [
            _structure(members, ["key"], item, f"{where}.") for where, item in _numbered(tree, "entry", path)
        ]
        return {each["key"]: each.get("value") for each in entries}
    for name in tree.keys() - {""}:
        raise _unknown(f"{path}.{name}")
    return _scalar(shape.type_name, tree[""], path)


def _structure(members: dict[str, Any], required: list[str], tree: _Tree, path: str) -> Fields:
    names = {_wire_name(shape, name): name for name, shape in members.items()}
    for wire in tree.keys() - names.keys():
        raise _unknown(path + wire)
    found = {names[wire]: _value(members[names[wire]], below, path + wire) for wire, below in tree.items()}
    for name in required:
        if name not in found:
            raise ApiError("MissingParameter", f"the parameter {path}{name} is required")
    return found


def _numbered(tree: _Tree, word: str, path: str) -> list[tuple[str, _Tree]]:
    """Return the items PATH.WORD.1, PATH.WORD.2 and so on. AWS accepts the word "member" for every list."""
    for name in tree.keys() - {word, "member", ""}:
        raise _unknown(f"{path}.{name}")
    items = tree.get(word, {}) | tree.get("member", {})
    numbers = [str(number + 1) for number in range(len(items))]
    if tree.get("") or items.keys() != set(numbers):
        raise invalid(f"{path} is a list: number its items from {path}.{word}.1 on")
    return [(f"{path}.{word}.{number}", items[number]) for number in numbers]


def _scalar(kind: str, text: str, path: str) -> Any:
    """Parse a scalar. The error does not quote the value, which may be a password."""
    try:
        if kind == "boolean":
            return {"true": True, "false": False}[text.lower()]
        if kind == "timestamp":
            time = datetime.fromisoformat(text)
            return time.replace(tzinfo=time.tzinfo or UTC).timestamp()
        if kind in _BITS and -(1 << _BITS[kind]) <= int(text) < 1 << _BITS[kind]:
            return int(text)
        if kind in ("double", "float") and math.isfinite(float(text)):
            return float(text)
        if kind in ("string", "blob") and not _NOT_IN_XML.search(text):
            return text
    except (KeyError, ValueError):
        pass  # reported below
    raise invalid(
        f"{path} is not a valid {kind}" + (": it has a control character" if kind == "string" else "")
    )


def _wire_name(shape: Any, default: str) -> str:
    return str(shape.serialization.get("name", default))


def _xml(shape: Any, value: Any, tag: str) -> str:
    match shape.type_name:
        case "structure":
            known = ((name, member) for name, member in shape.members.items() if value.get(name) is not None)
            inner = "".join(_xml(member, value[name], _wire_name(member, name)) for name, member in known)
        case "list":
            inner = "".join(_xml(shape.member, each, _wire_name(shape.member, "member")) for each in value)
        case "map":
            inner = "".join(
                f"<entry>{_xml(shape.key, key, 'key')}{_xml(shape.value, each, 'value')}</entry>"
                for key, each in value.items()
            )
        case "boolean":
            inner = "true" if value else "false"
        case "timestamp":
            inner = (
                datetime.fromtimestamp(value, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
            )
        case "integer" | "long":
            inner = str(int(value))
        case _:
            inner = _text(str(value))
    return f"<{tag}>{inner}</{tag}>"


def _text(text: str) -> str:
    return escape(_NOT_IN_XML.sub("\ufffd", text), {"\r": "&#13;"})
