"""The requests of MySQL's gateway to the writer's instance. All functions raise VolumeError."""

from typing import Final

from clients.instance import INSTANCE
from cluster.engine import SessionDetails
from proto import instance_pb2 as pb
from runtime.rpc.transport import Transport

_INSPECT_S: Final = 10.0
"""The timeout is long because the instance inspects one session at a time."""


async def inspect_session(
    transport: Transport, address: str, id: int, *, only_transaction: bool
) -> SessionDetails:
    request = pb.InspectSessionRequest(id=id, only_transaction=only_transaction)
    it = await INSTANCE.ask(transport, address, request, pb.SessionFacts, _INSPECT_S)
    return SessionDetails(
        it.obstacle, it.variables, tuple(it.user_variable), tuple(it.statement), it.transaction
    )


async def token_verifier(transport: Transport, address: str) -> str:
    reply = await INSTANCE.ask(transport, address, pb.GetTokenVerifierRequest(), pb.GetTokenVerifierReply)
    return reply.verifier


async def admit_token(transport: Transport, address: str, user: str, token: str) -> str:
    """Verify an IAM token. Returns the password of the accounts that use tokens, or "" if it is rejected."""
    request = pb.AdmitTokenRequest(user=user, token=token)
    return (await INSTANCE.ask(transport, address, request, pb.AdmitTokenReply)).password
