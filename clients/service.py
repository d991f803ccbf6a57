"""Binds a service of proto/ to a transport, for both clients and servers.

A method is identified by its request type: `Status` takes a `StatusRequest`.
"""

import re
from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any, Final, TypeVar

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from runtime.rpc.transport import Handlers, Transport, Unary
from volume.errors import InvalidRequest
from volume.limits import CALL_TIMEOUT_S

Reply = TypeVar("Reply", bound=Message)


class Service:
    """The methods of one gRPC service, to call or to serve."""

    def __init__(self, file: FileDescriptor) -> None:
        (service,) = file.services_by_name.values()
        self._methods = {f"/{service.full_name}/{each.name}": each for each in service.methods}
        self._names = {GetMessageClass(each.input_type): name for name, each in self._methods.items()}

    def method(self, request: type[Message]) -> str:
        """The full name of the method that takes this request."""
        return self._names[request]

    async def ask(
        self,
        transport: Transport,
        address: str,
        request: Message,
        reply: type[Reply],
        timeout_s: float = CALL_TIMEOUT_S,
    ) -> Reply:
        """Call the method that takes this request. Raises VolumeError."""
        method = self._names[type(request)]
        answer = await transport.call(address, method, request.SerializeToString(), timeout_s=timeout_s)
        try:
            return reply.FromString(answer)
        except DecodeError as error:
            raise InvalidRequest(f"{address} has answered {method} with something else: {error}") from error

    def handlers_of(self, *servers: object) -> Handlers:
        """Build the service's handlers from the functions of these servers.

        Exactly one server has a function for each method: `get_volume` for GetVolume. The function takes the
        request and returns the reply, or None for an empty one. For a streaming method it takes the stream.
        """
        unary, streams = {}, {}
        for name, method in self._methods.items():
            own_name = re.sub(r"(?<=.)(?=[A-Z])", "_", method.name).lower()
            (function,) = (getattr(each, own_name) for each in servers if hasattr(each, own_name))
            if method.client_streaming or method.server_streaming:
                streams[name] = function
            else:
                unary[name] = _with_bytes(GetMessageClass(method.input_type), function)
        return Handlers(unary, streams)


def service_of(request: Message) -> Service:
    """Return the service that has a method for this request."""
    return _service_in(request.DESCRIPTOR.file)


_service_in: Final = cache(Service)


def _with_bytes(kind: type[Message], answer: Callable[[Any], Awaitable[Message | None]]) -> Unary:
    async def handle(request: bytes) -> bytes:
        reply = await answer(kind.FromString(request))
        return reply.SerializeToString() if reply is not None else b""

    return handle
