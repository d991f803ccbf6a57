"""The gateway's side of TLS, towards clients and towards engines."""

import hashlib
import socket
import ssl
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from runtime.tls import CERTIFICATE_FILE, KEY_FILE, Tls


class Shown(NamedTuple):
    context: ssl.SSLContext
    digest: bytes
    """SHA-256 of the certificate. SCRAM binds a login to it."""


class GatewayTls:
    """Clients see the machine's certificate. A cluster on one machine has none, so the gateway signs one itself."""

    def __init__(self, tls: Tls | None) -> None:
        self._tls = tls
        self._shown: tuple[str, Shown] | None = None
        self._to_engines: dict[bool, ssl.SSLContext] = {}

    def for_clients(self) -> Shown:
        if self._tls is not None:
            certificate = (self._tls.folder / CERTIFICATE_FILE).read_text()
            if self._shown is None or self._shown[0] != certificate:
                self._shown = certificate, _load(self._tls.folder)
        elif self._shown is None:
            self._shown = "", _self_signed()
        return self._shown[1]

    def for_engines(self, *, verifies: bool = True) -> ssl.SSLContext:
        """It checks that the cluster's authority has signed the engine's certificate, if all engines have such a one."""
        tls = self._tls if verifies and self._tls and not self._tls.policy.accepts_plain else None
        if bool(tls) not in self._to_engines:
            context = self._to_engines[bool(tls)] = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            if tls:
                context.load_verify_locations(cadata=tls.authority)
            else:
                context.verify_mode = ssl.CERT_NONE
        return self._to_engines[bool(tls)]


def _load(folder: Path) -> Shown:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.num_tickets = 0
    context.set_ecdh_curve("prime256v1")
    context.set_alpn_protocols(["postgresql"])
    context.load_cert_chain(folder / CERTIFICATE_FILE, folder / KEY_FILE)
    binary = ssl.PEM_cert_to_DER_cert((folder / CERTIFICATE_FILE).read_text())
    return Shown(context, hashlib.sha256(binary).digest())


def _self_signed() -> Shown:
    from runtime.certificates import make_authority  # large

    made = make_authority(socket.gethostname(), time.time())
    with tempfile.TemporaryDirectory() as name:
        (Path(name) / CERTIFICATE_FILE).write_text(made.certificate)
        (Path(name) / KEY_FILE).write_text(made.key)
        return _load(Path(name))
