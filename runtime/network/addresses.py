"""Parses and formats HOST:PORT addresses, as they appear on the command line and in cluster.json."""

import argparse
from ipaddress import ip_address
from typing import Final

PORT_MAX: Final = 65_535


def host_and_port(address: str) -> tuple[str, int]:
    """Split HOST:PORT, and remove the brackets of an IPv6 address. Raises ValueError."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal() or int(port) > PORT_MAX:
        raise ValueError(f"{address!r} is not HOST:PORT")
    return host.removeprefix("[").removesuffix("]"), int(port)


def address_at(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Return whether the host is a loopback address or `localhost`. Other names are not resolved."""
    try:
        found = ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(found, "ipv4_mapped", None) or found).is_loopback


def address_argument(text: str) -> str:
    """Validate an address for argparse, and return it unchanged."""
    try:
        host_and_port(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text
