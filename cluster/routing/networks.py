"""A cluster's allowed client networks, which the endpoints and instances enforce. Pure."""

from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from typing import Final

from volume.errors import InvalidRequest

NETWORKS_MAX: Final = 60

OTHER_USER_HOST: Final = "192.0.0.8"
"""The address at which an engine sees the other users of its machine: the dummy address of RFC 7600, which no host has."""


def parse_networks(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the networks in CIDR notation. An address is a network of one host. Raises InvalidRequest."""
    found = tuple(dict.fromkeys(map(_parse_network, texts)))
    if not 0 < len(found) <= NETWORKS_MAX:
        raise InvalidRequest(f"a cluster has 1 to {NETWORKS_MAX} allowed networks")
    return found


def _parse_network(text: str) -> str:
    try:
        return str(ip_network(text.strip()))
    except ValueError:
        raise InvalidRequest(
            f"invalid network {text[:60]!r}: write an IP address, or a network's first address and its prefix"
            " length, such as 10.1.0.0/16"
        ) from None


def contains(networks: Iterable[str], host: str) -> bool:
    """Return whether the host is an IP address in one of the networks."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return any(address in ip_network(each) for each in networks)
