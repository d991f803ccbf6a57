"""The client of a storage node. proto/storage.proto documents the requests."""

from typing import Final

from google.protobuf.message import DecodeError, Message

from clients.service import Reply, Service
from proto import storage_pb2 as pb
from runtime.rpc.transport import Stream, Transport
from volume.errors import InvalidRequest
from volume.limits import CALL_TIMEOUT_S

STORAGE: Final = Service(pb.DESCRIPTOR)


class StorageClient:
    """The client of one storage node. Every request may raise VolumeError.

    It is cheap to create, because the transport owns the connections.
    """

    def __init__(self, transport: Transport, address: str, timeout_s: float = CALL_TIMEOUT_S) -> None:
        self._transport, self._address, self._timeout_s = transport, address, timeout_s

    async def ask(self, request: Message, reply: type[Reply]) -> Reply:
        return await STORAGE.ask(self._transport, self._address, request, reply, self._timeout_s)

    def open_stream(self, request: type[Message]) -> Stream:
        """Open a stream for requests of this type."""
        return self._transport.open_stream(self._address, STORAGE.method(request))


def decode_reply(kind: type[Reply], data: bytes, address: str) -> Reply:
    """Decode a stream's message.

    Raises InvalidRequest for other bytes, which is a failure of this one node.
    """
    try:
        return kind.FromString(data)
    except DecodeError:
        raise InvalidRequest(f"read {kind.__name__} from {address}: it cannot be decoded") from None
