"""The client for access tokens and the audit log. proto/rights.proto documents the requests."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from clients.service import Service
from cluster.security.roles import AccessRole, Principal
from proto import rights_pb2 as pb
from runtime.aws.signature import AccessKey, BadSignature
from runtime.rpc.transport import Transport
from volume.errors import VolumeError

RIGHTS: Final = Service(pb.DESCRIPTOR)

_TIMEOUT_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class AccessClient:
    """The client of a process that verifies users' signatures.

    It caches nothing, so revocation is immediate.
    """

    transport: Transport
    control: str

    async def key_of(self, key_id: str) -> tuple[Principal, AccessKey]:
        """Return a key id's user and access key.

        Raises BadSignature if the token is invalid, or VolumeError.
        """
        request = pb.GetKeyRequest(key_id=key_id)
        key = await RIGHTS.ask(self.transport, self.control, request, pb.GetKeyReply, _TIMEOUT_S)
        if not key.right:
            raise BadSignature("InvalidClientTokenId", key.problem)
        return Principal(key.name, AccessRole(key.right), key_id=key_id), AccessKey(key_id, key.secret)

    async def note(self, who: Principal, address: str, via: str, what: str, refusal: str = "") -> None:
        """Add an entry to the audit log. If no control plane is reachable, the entry is lost."""
        behalf = pb.Behalf(key_id=who.key_id, address=address, via=via, unproven=who.right is None)
        request = pb.NoteRequest(behalf=behalf, what=what, refusal=refusal)
        with suppress(VolumeError):
            await RIGHTS.ask(self.transport, self.control, request, pb.NoteReply, _TIMEOUT_S)
