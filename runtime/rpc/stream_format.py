"""The wire format of a stream.

    hello, client to server   8 bytes "SXSTREAM", u16 STREAM_FORMAT, u16 size of the name, the name: "METHOD",
                              then " TOKEN" if the client has one
    welcome, server to client a ping, or an error if the client is refused
    then, both ways           u32 size of the payload, u8 kind, payload

    kind      payload
    0 message any bytes
    1 end     empty; this end sends no more messages
    2 error   "ClassName: message", the VolumeError that the server's handler has raised
    3 ping    empty; an end sends it when it has sent no other packet for a while. Directly after its hello, a client
              may send one with its deployment ID (runtime/deployment.py)

Integers are little-endian. A hello with the name "RELAY_METHOD HOST:PORT" opens no stream: after the welcome, the
connection carries the bytes of the caller at that address (relayed.py).
"""

import struct
from typing import Final

from volume.errors import InvalidRequest, UnknownFormat

STREAM_FORMAT: Final = 1
HEAD: Final = struct.Struct("<IB")
assert HEAD.size == 5

MESSAGE, END, ERROR, PING = range(4)
WELCOME: Final = HEAD.pack(0, PING)
RELAY_METHOD: Final = "/sixfold.runtime.Streams/Relay"

GRPC_CLIENT: Final = b"PRI * HT"
"""The first bytes of a gRPC client."""

_MAGIC: Final = b"SXSTREAM"
_HELLO: Final = struct.Struct("<8sHH")
_NAME_BYTES_MAX: Final = 400


def hello_for(name: str, deployment: str = "") -> bytes:
    hello = _HELLO.pack(_MAGIC, STREAM_FORMAT, len(name.encode())) + name.encode()
    return hello + HEAD.pack(len(deployment.encode()), PING) + deployment.encode() if deployment else hello


def read_hello(data: bytes) -> tuple[str, int] | None:
    """Return the name in a hello and the hello's size, or None if it is incomplete.
    Raises InvalidRequest, UnknownFormat."""
    if not any(known.startswith(data[: len(known)]) for known in (_MAGIC, GRPC_CLIENT)):
        raise InvalidRequest("open a stream: the peer does not speak our protocol")
    if len(data) < _HELLO.size:
        return None
    _, version, size = _HELLO.unpack_from(data)
    if version != STREAM_FORMAT:
        raise UnknownFormat(f"open a stream: format {version}, this release knows {STREAM_FORMAT}")
    if size > _NAME_BYTES_MAX:
        raise InvalidRequest(f"open a stream: a method's name of {size} bytes")
    end = _HELLO.size + size
    return (data[_HELLO.size : end].decode("ascii", "replace"), end) if len(data) >= end else None
