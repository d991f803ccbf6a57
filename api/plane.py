"""The control plane, as the api process sees it."""

from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from google.protobuf.message import Message

from clients.service import Reply, Service
from runtime.transport import Transport

ASK_S_MAX: Final = 55.0
"""A stop may take almost this long. AWS's clients give up after a minute."""

_service_of: Final = cache(Service)


@dataclass(frozen=True, slots=True)
class Plane:
    transport: Transport
    address: str
    folder: Path
    """The api process's own folder. In a local cluster, its parent is the cluster's folder."""

    async def ask(self, request: Message, reply: type[Reply], timeout_s: float = ASK_S_MAX) -> Reply:
        """Ask the service that the request belongs to. Raises VolumeError, which app.py turns into an answer."""
        service = _service_of(request.DESCRIPTOR.file)
        return await service.ask(self.transport, self.address, request, reply, timeout_s)
