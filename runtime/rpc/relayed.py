"""A client's connection that another machine relays to us, tunnelled in that machine's TLS connection.

It appears as a plaintext socket from the client's address, so the client never gains the privileges of the machine's
certificate.
"""

import asyncio
from ipaddress import ip_address
from typing import Any, cast

from runtime.network.addresses import host_and_port
from volume.errors import InvalidRequest


class _RelayedSocket:
    """A transport that reports the relayed client as its peer, and delegates everything else to the tunnel."""

    def __init__(self, outer: asyncio.Transport, peer: tuple[str, int]) -> None:
        self._outer = outer
        self._peer = peer

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._peer if name == "peername" else self._outer.get_extra_info(name, default)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._outer, name)


def relayed(outer: asyncio.Transport, address: str) -> asyncio.Transport:
    """Wrap the tunnel as a connection from the client at `address`. Raises InvalidRequest."""
    try:
        host, port = host_and_port(address)
        ip_address(host)
    except ValueError:
        raise InvalidRequest("relay a connection: the caller's address is not IP:PORT") from None
    return cast(asyncio.Transport, _RelayedSocket(outer, (host, port)))
