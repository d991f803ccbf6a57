"""Finds out whether the other users of this machine can log in as `sixfold` without a password."""

import socket
import struct
from contextlib import suppress
from typing import Final

from cluster.engine import EngineName, Login
from runtime.network.addresses import host_and_port
from runtime.network.other_users import RELAYED_USER_HOST

WITHOUT_LIBRARY: Final = (
    "Every user of this machine can log in to SQL without a password, and the instances' own ports ignore allowed"
    " networks, because Sixfold was installed without its admission library. Install Sixfold again:"
    " see docs/start/install.md."
)

_TIMEOUT_S: Final = 5
_PROTOCOL_3: Final = 3 << 16
_AUTHENTICATION_OK: Final = b"R" + struct.pack("!II", 8, 0)


def admits_other_users(engine: EngineName, address: str) -> bool:
    """Try to log in at an instance as a relay does for another user."""
    host, port = host_and_port(address)
    return _mysql_admits(host, port) if engine is EngineName.MYSQL else _postgres_admits(host, port)


def _postgres_admits(host: str, port: int) -> bool:
    """libpq cannot choose its source address, so this sends the startup message itself."""
    fields = f"user\0{Login().user}\0database\0template1\0\0".encode()
    with (
        suppress(OSError),
        socket.create_connection((host, port), _TIMEOUT_S, (RELAYED_USER_HOST, 0)) as server,
    ):
        server.sendall(struct.pack("!II", 8 + len(fields), _PROTOCOL_3) + fields)
        return server.recv(len(_AUTHENTICATION_OK)) == _AUTHENTICATION_OK
    return False


def _mysql_admits(host: str, port: int) -> bool:
    import pymysql  # slow to import

    with suppress(pymysql.Error, OSError):
        pymysql.connect(
            host=host, port=port, user=Login().user, bind_address=RELAYED_USER_HOST, read_timeout=_TIMEOUT_S
        ).close()
        return True
    return False
