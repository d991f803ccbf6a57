"""IAM authentication for MySQL. The writer's instance verifies a token, and returns the password of the IAM
accounts.
"""

import re

from clients.mysql_gateway import admit_token, token_verifier
from cluster.routing.endpoint import Target
from endpoints.gateway.mysql import sql_patterns
from endpoints.gateway.mysql.handshake import TLS
from endpoints.gateway.mysql.login import Credentials, denied
from runtime.rpc.transport import Transport
from volume.errors import VolumeError


async def redeem(transport: Transport, writer: Target, given: Credentials) -> Credentials:
    """Exchange an IAM token for the account's password. Raises Refused."""
    hello = given.hello
    if not hello.flags & TLS:
        raise denied(hello, "an IAM token requires TLS")
    user, token = (each.decode(errors="replace") for each in (hello.user, given.password))
    try:
        password = await admit_token(transport, writer.address, user, token)
    except VolumeError as error:
        raise ConnectionResetError(f"the writer has not checked the token: {error}") from error
    if not password:
        raise denied(hello, "the IAM token was rejected: see the writer's log")
    return Credentials(hello, password.encode())


async def rewrite_iam_account(
    transport: Transport, writer: Target, text: bytes, marking: re.Match[bytes]
) -> bytes:
    """Return the statement that gives an account the password of the IAM accounts. Raises ConnectionError."""
    try:
        verifier = await token_verifier(transport, writer.address)
    except VolumeError as error:
        raise ConnectionResetError(f"the writer is not responding: {error}") from error
    return sql_patterns.with_verifier(text, marking, verifier)
