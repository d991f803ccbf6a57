"""SCRAM-SHA-256 (RFC 5802, 7677), as a server towards the client and as a client towards PostgreSQL. Pure.

A client's proof, together with the role's verifier, yields the ClientKey. That key lets the gateway log in as
the role until its password changes. A verifier alone is not enough to log in.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final, NamedTuple

from endpoints.gateway.postgres.messages import BadMessage

PLAIN: Final = b"SCRAM-SHA-256"
BOUND: Final = b"SCRAM-SHA-256-PLUS"
_BINDING: Final = b"p=tls-server-end-point"
_BASE64_KEY: Final = rb"([A-Za-z0-9+/]{43}=)"
_FIRST: Final = re.compile(rb"((n|y|p=[\w-]+),,)(n=[^,]*,r=([!-+\--~]+)(?:,.*)?)", re.DOTALL)
_FINAL: Final = re.compile(rb"(c=([^,]+),r=([^,]+)(?:,.*)?),p=" + _BASE64_KEY, re.DOTALL)
_CHALLENGE: Final = re.compile(rb"r=([^,]+),(s=[^,]+,i=\d+)")
_VERIFIER: Final = re.compile(rb"SCRAM-SHA-256\$[^$]+\$" + _BASE64_KEY + b":" + _BASE64_KEY)


class ScramKeys(NamedTuple):
    """A role's ClientKey and ServerKey."""

    client: bytes
    server: bytes


class Proof(NamedTuple):
    """A ClientProof, with the AuthMessage that it signs."""

    transcript: bytes
    value: bytes

    def keys(self, verifier: str) -> ScramKeys:
        """Derive the keys. With a wrong password or no verifier they are wrong, and PostgreSQL rejects and
        logs the login.
        """
        found = _VERIFIER.fullmatch(verifier.encode())
        stored, server = map(b64decode, found.groups()) if found else (b"", b"")
        return ScramKeys(_xor(self.value, _sign(stored, self.transcript)), server)

    def confirmation(self, keys: ScramKeys) -> bytes:
        """Return the server-final-message."""
        return b"v=" + b64encode(_sign(keys.server, self.transcript))


class ScramServer:
    """The server side of a SCRAM exchange, towards the client. Raises BadMessage."""

    def __init__(self, initial: bytes, salting: bytes, nonce: bytes, certificate: bytes) -> None:
        """`initial` is the body of SASLInitialResponse. `certificate` is the digest of the gateway's
        certificate, or empty without TLS.
        """
        mechanism, _, rest = initial.partition(b"\0")
        first = _FIRST.fullmatch(rest[4:])
        allowed = {(PLAIN, b"n"), (BOUND, _BINDING) if certificate else (PLAIN, b"y")}
        if first is None or (mechanism, first[2]) not in allowed:
            raise BadMessage("malformed SCRAM message, or channel binding that does not fit the connection")
        self._binding = b64encode(first[1] + (certificate if mechanism == BOUND else b""))
        self._first, self._nonce = first[3], first[4] + nonce
        self.challenge: Final = b"r=%s,%s" % (self._nonce, salting)

    def proof(self, final: bytes) -> Proof:
        found = _FINAL.fullmatch(final)
        if found is None or (found[2], found[3]) != (self._binding, self._nonce):
            raise BadMessage("malformed SCRAM message, or its channel binding check has failed")
        return Proof(b",".join((self._first, self.challenge, found[1])), b64decode(found[4]))


class ScramClient:
    """The client side of a SCRAM exchange, towards PostgreSQL."""

    def __init__(self, nonce: bytes) -> None:
        self._nonce = nonce
        self._first = b"n=,r=" + nonce
        self._challenge = self._final = b""
        self.initial: Final = PLAIN + b"\0" + (len(self._first) + 3).to_bytes(4, "big") + b"n,," + self._first

    def salting(self, challenge: bytes) -> bytes:
        """Parse the server's challenge, and return the salt and iteration count for the client. Raises
        BadMessage.
        """
        found = _CHALLENGE.fullmatch(challenge)
        if found is None or not found[1].startswith(self._nonce):
            raise BadMessage("the writer has sent a malformed SCRAM message")
        self._challenge, self._final = challenge, b"c=biws,r=" + found[1]
        return found[2]

    def final(self, keys: ScramKeys) -> bytes:
        signature = _sign(hashlib.sha256(keys.client).digest(), self._transcript)
        return self._final + b",p=" + b64encode(_xor(keys.client, signature))

    def is_confirmed(self, keys: ScramKeys, confirmation: bytes) -> bool:
        return hmac.compare_digest(confirmation, Proof(self._transcript, b"").confirmation(keys))

    @property
    def _transcript(self) -> bytes:
        return b",".join((self._first, self._challenge, self._final))


def _sign(key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")


def _xor(one: bytes, other: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(one, other, strict=True))
