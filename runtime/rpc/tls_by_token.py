"""TLS for a client that has only a token, `SECRET.HASH`. The hash pins the server's certificate authority (CA).

The client fetches the CA's certificate over an unverified connection, and sends nothing else on that connection.
"""

import asyncio
import re
import ssl
from typing import Final

from runtime.rpc.stream_client import connect
from runtime.tls.directory import Policy, ca_hash, new_context
from volume.errors import InvalidRequest, NotTrusted

AUTHORITY_METHOD: Final = "/sixfold.runtime.Streams/Authority"
_TOKEN: Final = re.compile(r"[!-~]{1,200}")


def check_token(token: str) -> None:
    if not _TOKEN.fullmatch(token):
        raise InvalidRequest("the token is malformed: a token is one word, SECRET.HASH; copy all of it")


class _UnverifiedTls:
    """A `ClientTls` that does not verify the server. It is used only to fetch the CA's certificate."""

    policy = Policy()

    async def client_context(self, address: str) -> ssl.SSLContext:
        return new_context(None)

    def watch(self, connection: asyncio.Transport, name: str | None) -> None:
        pass


class TlsByToken(_UnverifiedTls):
    """A `ClientTls` that trusts only the CA whose hash is in the token."""

    def __init__(self, token: str) -> None:
        self._hash = token.rpartition(".")[2]
        self._context: ssl.SSLContext | None = None

    async def client_context(self, address: str) -> ssl.SSLContext:
        if self._context is None:
            authority = await ca_at(address)
            if ca_hash(authority) != self._hash:
                raise NotTrusted(
                    f"{address} belongs to another deployment than the token, or the token is cut off or older than the last `sixfold security rotate-ca`"
                )
            self._context = new_context(authority)
        return self._context


async def ca_at(address: str) -> str:
    """Fetch the CA certificate that this control plane presents. The result is unverified."""
    stream = connect(address, AUTHORITY_METHOD, tls=_UnverifiedTls())
    try:
        certificate = (await stream.receive() or b"").decode("ascii")
        # Re-encoding ensures that the text contains only the bytes that are hashed.
        return ssl.DER_cert_to_PEM_cert(ssl.PEM_cert_to_DER_cert(certificate))
    except ValueError:
        raise NotTrusted(f"{address} sent no valid CA certificate") from None
    finally:
        stream.cancel()
