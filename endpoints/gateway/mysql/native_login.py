"""Logins with mysql_native_password, which is the default on Aurora and the only method of older clients.

The client never sends its password. Its proof and the account's verifier together yield SHA1(password), with which
the gateway can log in at this writer and at later ones.
"""

import hashlib
import hmac
from typing import Final

from clients.instance import ask_login
from cluster.routing.endpoint import Target
from endpoints.gateway.login_rules import LoginRulesCache
from endpoints.gateway.mysql import handshake
from endpoints.gateway.mysql.handshake import NATIVE, AuthResponse, HandshakeResponse
from endpoints.gateway.mysql.login import Credentials, LoginExchange
from runtime.rpc.transport import Transport
from volume.errors import VolumeError

_ASK_S: Final = 2.0


async def may_need_native(proof: AuthResponse | None, rules: LoginRulesCache, *, has_tls: bool) -> bool:
    """Return False if caching_sha2_password works wherever a direct login would. A change of user has no proof."""
    if proof and (proof.data in (b"", b"\0") or (has_tls and proof.method != NATIVE)):
        return False
    known = await rules.refresh()
    return known is None or known.has_native_passwords


async def verifiers_of(transport: Transport, writer: Target, hello: HandshakeResponse) -> list[bytes] | None:
    """Return the user's verifiers if all its accounts use this method. Returns None if the writer does not answer."""
    try:
        rules = await ask_login(transport, writer.address, hello.user.decode(errors="replace"), _ASK_S)
    except VolumeError:
        return None
    return [bytes.fromhex(each.removeprefix("*")) for each in rules.verifier.split()]


async def credentials_of(
    client: LoginExchange,
    hello: HandshakeResponse,
    proof: AuthResponse | None,
    nonce: bytes,
    verifiers: list[bytes],
) -> Credentials:
    """Obtain the client's proof. For a wrong password the credentials are wrong too, and the server refuses them."""
    data = (
        proof.data
        if proof and proof.method == NATIVE
        else await client.ask(handshake.switch_to(NATIVE, nonce))
    )
    hashes = [handshake.masked(data, hashlib.sha1(nonce + each).digest()) for each in verifiers]
    matching = (
        once
        for once, twice in zip(hashes, verifiers, strict=True)
        if hmac.compare_digest(hashlib.sha1(once).digest(), twice)
    )
    return Credentials(hello, b"", next(matching, hashes[0]))
