"""A connection that another machine passes on, inside that machine's own TLS connection to us.

It looks like a plain socket from the caller's address. So the caller never gets the rights of the machine's certificate.
"""

import asyncio
from ipaddress import ip_address
from typing import Any, cast

from runtime.addresses import host_and_port
from volume.errors import InvalidRequest


class _RelayedSocket:
    def __init__(self, outer: asyncio.Transport, peer: tuple[str, int]) -> None:
        self._outer = outer
        self._peer = peer

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._peer if name == "peername" else self._outer.get_extra_info(name, default)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._outer, name)


def relayed(outer: asyncio.Transport, address: str) -> asyncio.Transport:
    """`address`: the caller's. Raises InvalidRequest."""
    try:
        host, port = host_and_port(address)
        ip_address(host)
    except ValueError:
        raise InvalidRequest("relay a connection: the caller's address is not IP:PORT") from None
    return cast(asyncio.Transport, _RelayedSocket(outer, (host, port)))
