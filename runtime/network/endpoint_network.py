"""The addresses at which other containers reach a deployment that listens on its container's loopback.

SIXFOLD_ENDPOINT_NETWORK names a range of addresses that the container owns. The loopback address 127.0.n.m is
published at offset 256 n + m of that range, with the same port. So every endpoint and instance keeps a host of its
own. The container's proxy (deploy/container/gate.py) forwards the connections.
"""

import os
import re
from functools import cache
from ipaddress import IPv4Network
from typing import Final

NETWORK_VARIABLE: Final = "SIXFOLD_ENDPOINT_NETWORK"

FIXED_PORTS_VARIABLE: Final = "SIXFOLD_FIXED_PORTS"
"""The container sets this, because its fixed ports lead only to the clusters with the lowest addresses."""

CLONE_PORTS: Final = {f"127.0.{number}.1": 5500 + number for number in range(1, 9)}
"""Those ports, by the host of the cluster's writer inside the container."""

PORT_PROXY_HOST: Final = "127.255.255.254"
"""The source address of the proxy's connections for clients of the container's fixed ports."""

_PROXY_OFFSET: Final = 3
"""No process of a deployment listens at 127.0.0.3."""

_LOOPBACK: Final = re.compile(r"127\.0\.(\d{1,3})\.(\d{1,3})(:\d+)?")


@cache
def _parsed(text: str) -> IPv4Network | None:
    try:
        return IPv4Network(text)
    except ValueError:
        return None  # the container has checked its own value


def endpoint_network() -> IPv4Network | None:
    return _parsed(os.environ.get(NETWORK_VARIABLE, ""))


def published(address: str) -> str:
    """Return the published form of HOST or HOST:PORT. An address that has none is returned unchanged."""
    network, found = endpoint_network(), _LOOPBACK.fullmatch(address)
    if (
        network is None
        or found is None
        or (offset := 256 * int(found[1]) + int(found[2])) >= network.num_addresses
    ):
        return address
    return f"{network[offset]}{found[3] or ''}"


def is_reached_by_host(host: str) -> bool:
    """Return whether clients can connect to this loopback host, to its published form, or to its fixed port."""
    if endpoint_network():
        return published(host) != host
    return host in CLONE_PORTS or not os.environ.get(FIXED_PORTS_VARIABLE)


def network_proxy_host() -> str:
    """Return the source address of the proxy's connections for clients of the endpoint network, or "".

    It is not a loopback address, so neither engine admits it without a password.
    """
    network = endpoint_network()
    return str(network[_PROXY_OFFSET]) if network else ""


def is_proxy(host: str) -> bool:
    """Return True for a source address of the container's proxy. A relay or gateway must pass it on to the engine."""
    return bool(host) and host in (PORT_PROXY_HOST, network_proxy_host())
