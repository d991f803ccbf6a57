"""Refuses the clients without TLS at an endpoint of a proxy with RequireTLS. Pure."""

from typing import Final

from cluster.engine import EngineName
from endpoints.cancel_routing import ASKS_FOR_ENCRYPTION, TLS_HANDSHAKE
from endpoints.gateway.mysql.handshake import TLS, TLS_REQUEST_BYTES
from endpoints.gateway.mysql.packets import mysql_error
from endpoints.gateway.postgres.messages import OPENING, fatal

_REASON: Final = "this proxy requires TLS: connect with TLS, or turn RequireTLS off"
POSTGRES_REFUSAL: Final = fatal("28000", _REASON)
MYSQL_REFUSAL: Final = mysql_error(3159, "HY000", _REASON)

_MYSQL_TLS_HEADER: Final = TLS_REQUEST_BYTES.to_bytes(3, "little") + b"\1"
_MYSQL_FLAGS: Final = slice(4, 8)


class TlsRequirement:
    """Checks the first bytes of a relay's client, because the engine would also admit it without TLS."""

    def __init__(self, engine: EngineName) -> None:
        self.is_met = False
        self.refusal = b""
        """The error to send once the client has begun a login without TLS."""
        self._engine = engine
        self._held = b""

    def receive(self, data: bytes) -> bytes:
        """Return the bytes to forward. `data` comes from a StartupParser, which splits no request for encryption."""
        if self.is_met:
            return data
        if self.refusal:
            return b""
        return self._of_mysql(data) if self._engine is EngineName.MYSQL else self._of_postgres(data)

    def _of_postgres(self, data: bytes) -> bytes:
        at = 0
        while data.startswith(ASKS_FOR_ENCRYPTION, at):
            at += OPENING.size
        if at < len(data) and not data.startswith(TLS_HANDSHAKE, at):
            self.refusal = POSTGRES_REFUSAL
            return b""
        self.is_met = at < len(data)
        return data

    def _of_mysql(self, data: bytes) -> bytes:
        self._held = data = self._held + data
        if len(data) < _MYSQL_FLAGS.stop:
            return b""
        if data.startswith(_MYSQL_TLS_HEADER) and int.from_bytes(data[_MYSQL_FLAGS], "little") & TLS:
            self.is_met = True
            return data
        self.refusal = len(MYSQL_REFUSAL.payload).to_bytes(3, "little") + b"\2" + MYSQL_REFUSAL.payload
        return b""
