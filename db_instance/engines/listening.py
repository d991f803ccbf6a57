"""Finds out which process listens on an address.

The instance must check that, because PostgreSQL starts even if it can bind only one of its addresses.
"""

import os
import socket
import struct
from functools import partial
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import Final

from db_instance.engines.engine import EngineError
from runtime.loops import poll_until

_LISTEN: Final = "0A"
_PEER: Final = struct.Struct("3i")
_ADDRESS_S: Final = 10.0
"""How long another program may hold an address. An old writer on the same machine holds it until its lease expires."""
_POLL_S: Final = 0.02


def proxy_host() -> str:
    """Return the loopback address from which a container's proxy forwards outside clients; empty without one.

    The engines must not trust it like the rest of loopback.
    """
    host = os.environ.get("SIXFOLD_PROXY_HOST")
    return str(IPv4Address(host)) if host else ""


def ip_addresses_of(hosts: tuple[str, ...]) -> tuple[str, ...]:
    """Resolve host names, because an engine listens on IP addresses. Raises EngineError."""
    return tuple(map(_ip_address_of, hosts))


def _ip_address_of(host: str) -> str:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise EngineError(f"find the IP address of {host}: {error}") from error
    return str(min(found, key=lambda each: each[0])[4][0])  # IPv4 first


async def until_free(addresses: tuple[str, ...], port: int) -> None:
    """Wait until the port is free on all addresses. Raises EngineError if another program keeps one."""
    for address in addresses:
        if not await poll_until(partial(is_free, address, port), _POLL_S, _ADDRESS_S):
            raise EngineError(f"another program listens on {address}:{port}: stop it first")


def is_free(address: str, port: int) -> bool:
    family = socket.AF_INET6 if ip_address(address).version == 6 else socket.AF_INET
    with socket.socket(family) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
            probe.listen()
        except OSError:
            return False
        return True


def peer_process(connection: int) -> int:
    """Return the process id of the server behind a connected UNIX socket."""
    with socket.socket(fileno=os.dup(connection)) as connected:
        credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    process, _, _ = _PEER.unpack(credentials)
    return int(process)


def listens(process: int, address: str, port: int) -> bool:
    """Return True if this process, and not another one, holds the listening socket."""
    listeners = _listeners(address, port)
    try:
        sockets = {os.readlink(file) for file in Path(f"/proc/{process}/fd").iterdir()}
    except PermissionError:
        # In a container, root may not inspect other users' processes. There is only one instance, so the listener
        # is ours.
        return bool(listeners)
    except FileNotFoundError:
        return False  # the process has just exited, or has closed a socket
    return any(f"socket:[{inode}]" in sockets for inode in listeners)


def _listeners(address: str, port: int) -> list[str]:
    """Return the inodes of the sockets that listen there. /proc shows addresses as 32-bit words in native byte order."""
    packed = ip_address(address).packed
    words = struct.unpack(f"={len(packed) // 4}I", packed)
    wanted = "".join(f"{word:08X}" for word in words) + f":{port:04X}"
    table = Path("/proc/net/tcp6" if len(packed) > 4 else "/proc/net/tcp").read_text()
    rows = (line.split() for line in table.splitlines()[1:])
    return [row[9] for row in rows if row[1] == wanted and row[3] == _LISTEN]
