"""The gateway's TLS configuration, towards clients and towards engines."""

import asyncio
import hashlib
import ssl
from collections.abc import Iterable
from contextlib import suppress
from functools import cache, lru_cache
from typing import Final

from clients.sql_certificate import SqlCertificate
from cluster.engine import EngineName, LoginRules
from cluster.routing.endpoint import wildcard_of
from runtime.clock import RealClock
from runtime.files.temporary import memory_file, path_of
from runtime.rpc.transport import Transport
from runtime.tls.directory import CERTIFICATE_FILE, KEY_FILE, Tls
from runtime.tls.engine_clients import engine_tls

_CERTIFY_S: Final = 2.0
"""How long clients wait for a certificate from the CA. After that they get the previous one, or the machine's."""

_CIPHERS: Final = {
    EngineName.POSTGRES: "HIGH:MEDIUM:+3DES:!aNULL",
    EngineName.MYSQL: "ECDHE+AESGCM:ECDHE+CHACHA20:ECDHE+AESCCM:DHE+AESGCM:DHE+CHACHA20:DHE+AESCCM:!AESCCM8:!aDSS",
}
"""What the engines accept with TLS 1.2 by default."""
_VERSIONS: Final = {each.name.lower().replace("_", "."): each for each in ssl.TLSVersion}

_FFDHE2048: Final = """\
-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
"""
"""The Diffie-Hellman group of RFC 7919, for clients without elliptic curves."""


class ServerContext(ssl.SSLContext):
    """The gateway's TLS configuration towards the clients of one engine."""

    digest: bytes
    """The SHA-256 of the certificate, for SCRAM channel binding."""


class GatewayTls:
    """Provides the gateway's TLS contexts.

    Clients see the same kind of certificate as at an engine: one issued by the deployment's CA, or else a
    self-signed one.
    """

    def __init__(self, tls: Tls | None) -> None:
        self._tls = tls
        self._signed: SqlCertificate | None = None
        self._waits_s = _CERTIFY_S
        self._machine_hosts: list[str] = []
        self._wildcards: list[str] = []

    def set_clusters(self, clusters: Iterable[str]) -> None:
        """Have the certificate cover the DNS names of these clusters."""
        wildcards = sorted(filter(None, map(wildcard_of, clusters)))
        if wildcards != self._wildcards:
            self._wildcards, self._waits_s = wildcards, _CERTIFY_S
            if self._signed is not None:
                self._signed.set_own_hosts([*self._machine_hosts, *wildcards])

    async def renew_loop(self, transport: Transport, control: str) -> None:
        """Obtain and renew the certificate until cancelled, if the deployment has a CA."""
        if self._tls is not None:
            from runtime.tls.certificates import hosts_in  # a large import

            self._machine_hosts = hosts_in((self._tls.folder / CERTIFICATE_FILE).read_text())
            self._signed = SqlCertificate(self._tls, "gateway", [*self._machine_hosts, *self._wildcards])
            await self._signed.renew_loop(transport, control, RealClock())

    async def for_clients(self, engine: EngineName, rules: LoginRules | None) -> ServerContext:
        """Return the server context. `rules` are those of the cluster's writer, if it has responded."""
        key, certificate = await self._from_authority(self._tls) if self._tls else _self_signed(engine)
        settings = (rules.tls_versions, rules.tls_ciphers, rules.tls_curve) if rules else ("", "", "")
        return _context(engine, key, certificate, *settings)

    async def _from_authority(self, tls: Tls) -> tuple[str, str]:
        """Return a private key and its certificate."""
        if (signed := self._signed) is not None:
            try:
                async with asyncio.timeout(self._waits_s):
                    await signed.is_ready.wait()
            except TimeoutError:
                self._waits_s = 0.0
            if signed.certificate:
                return signed.key, signed.certificate
        return (tls.folder / KEY_FILE).read_text(), (tls.folder / CERTIFICATE_FILE).read_text()

    def for_engines(self, *, verifies: bool = True) -> ssl.SSLContext:
        """Return the client context. It verifies the engine's certificate against the CA if all engines have
        one from the CA.
        """
        tls = self._tls if verifies and self._tls and not self._tls.policy.accepts_plain else None
        return _client_context(tls.authority if tls else "")


_client_context: Final = lru_cache(maxsize=2)(engine_tls)


@cache
def _self_signed(engine: EngineName) -> tuple[str, str]:
    from runtime.tls.certificates import self_signed  # a large import

    return self_signed(with_rsa=engine is EngineName.MYSQL)  # as MySQL does


@lru_cache(maxsize=32)
def _context(
    engine: EngineName, key: str, certificate: str, versions: str, ciphers: str, curve: str
) -> ServerContext:
    context = ServerContext(ssl.PROTOCOL_TLS_SERVER)
    context.digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).digest()
    context.num_tickets = 0
    named = [_VERSIONS[each] for each in versions.lower().replace(" ", "").split(",") if each in _VERSIONS]
    context.minimum_version = min(named, default=ssl.TLSVersion.TLSv1_2)
    context.maximum_version = max(named, default=ssl.TLSVersion.TLSv1_3)
    context.set_ciphers(_CIPHERS[engine])
    with suppress(ssl.SSLError):  # the engine may have another OpenSSL
        context.set_ciphers(ciphers or _CIPHERS[engine])
    if engine is EngineName.POSTGRES:  # MySQL accepts all of OpenSSL's curves
        context.set_alpn_protocols(["postgresql"])
        with suppress(ssl.SSLError, ValueError):
            context.set_ecdh_curve(curve or "prime256v1")
    with memory_file() as file:  # Python loads these only from a file
        file.write((key + certificate + _FFDHE2048).encode())
        context.load_cert_chain(path_of(file))
        context.load_dh_params(path_of(file))
    return context
