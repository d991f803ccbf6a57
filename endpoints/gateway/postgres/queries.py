"""The parts of the gateway's own queries. Pure.

They use a named statement, which preserves the session's unnamed one. Text is sent as hexadecimal UTF-8, because
the session may use any encoding.
"""

from typing import Final, NamedTuple

from endpoints.gateway.postgres.messages import SYNC, close, run

OWN: Final = b"sixfold gateway"
CLEAN_UP: Final = SYNC + close(OWN) + SYNC
"""After an error, the server skips everything up to the Sync."""

_TEXT: Final = b"pg_catalog.convert_from(pg_catalog.decode($%d, 'hex'), 'UTF8')"
_SET: Final = b"SELECT pg_catalog.set_config(%s, %s, $3) IS NULL" % (_TEXT % 1, _TEXT % 2)


class InternalQuery(NamedTuple):
    """One of the gateway's own queries: its messages, and the number of ReadyForQuery responses to expect."""

    messages: bytes
    requests: int


def set_config(name: str, value: str, *, is_local: bool = False) -> bytes:
    return run(OWN, _SET, name.encode().hex().encode(), value.encode().hex().encode(), b"%d" % is_local)
