"""IAM tokens for MySQL. The writer's instance checks a token, and answers with the password of the accounts that take tokens."""

import re

from clients.instance import INSTANCE
from endpoints.gateway.mysql import texts
from endpoints.gateway.mysql.handshake import TLS
from endpoints.gateway.mysql.login import Credentials, denied
from proto import instance_pb2 as pb
from runtime.transport import Transport
from volume.endpoint import Target
from volume.errors import VolumeError


async def redeem(transport: Transport, writer: Target, given: Credentials) -> Credentials:
    """Raises Refused."""
    hello = given.hello
    if not hello.flags & TLS:
        raise denied(hello, "a token needs TLS")
    request = pb.AdmitTokenRequest(
        user=hello.user.decode(errors="replace"), token=given.password.decode(errors="replace")
    )
    try:
        reply = await INSTANCE.ask(transport, writer.address, request, pb.AdmitTokenReply)
    except VolumeError as error:
        raise ConnectionResetError(f"the writer has not checked the token: {error}") from error
    if not reply.password:
        raise denied(hello, "the token is refused, and the writer's log says why")
    return Credentials(hello, reply.password.encode())


async def marking_for_server(transport: Transport, writer: Target, marking: re.Match[bytes]) -> bytes:
    """The statement that gives an account this password. Raises ConnectionError."""
    request = pb.GetTokenVerifierRequest()
    try:
        reply = await INSTANCE.ask(transport, writer.address, request, pb.GetTokenVerifierReply)
    except VolumeError as error:
        raise ConnectionResetError(f"the writer does not answer: {error}") from error
    return texts.with_verifier(marking, reply.verifier)
