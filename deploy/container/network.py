"""Chooses the endpoint network (runtime/network/endpoint_network.py), and makes the container answer at its addresses."""

import errno
import fcntl
import socket
import struct
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Final

from container.settings import CannotStart
from runtime.network.endpoint_network import NETWORK_VARIABLE

_GET_ADDRESS, _SET_ADDRESS, _GET_MASK, _SET_MASK = 0x8915, 0x8916, 0x891B, 0x891C
"""The requests of netdevice(7)."""

_REQUEST: Final = struct.Struct("16sH2x4s16x")
"""A `struct ifreq` with an IPv4 address."""

_ALIAS: Final = "lo:sixfold"
_PREFIX_MAX: Final = 23
"""Each cluster needs 256 addresses, and `main` has the first ones."""


def own_interfaces() -> list[IPv4Interface]:
    """Return the container's addresses in Docker's networks."""
    found = []
    for _, name in socket.if_nameindex():
        try:
            interface = IPv4Interface(f"{_ioctl(_GET_ADDRESS, name)}/{_ioctl(_GET_MASK, name)}")
        except OSError:
            continue  # it has no IPv4 address
        if not interface.is_loopback:
            found.append(interface)
    return found


def choose_network(text: str, interfaces: list[IPv4Interface]) -> IPv4Network:
    """Parse the variable's value. `auto` is the upper half of the container's subnet, which Docker uses last."""
    if text.lower() == "auto" and len(interfaces) != 1:
        raise CannotStart(
            f"{NETWORK_VARIABLE}=auto needs a container in exactly one bridge network, and this one has"
            f" {len(interfaces)} addresses: give a range such as 172.30.128.0/17"
        )
    try:
        network = list(interfaces[0].network.subnets())[-1] if text.lower() == "auto" else IPv4Network(text)
    except ValueError:
        raise CannotStart(
            f"{NETWORK_VARIABLE} must be `auto` or a range such as 172.30.128.0/17, not {text!r}"
        ) from None
    if network.prefixlen > _PREFIX_MAX:
        raise CannotStart(
            f"{NETWORK_VARIABLE}: {network} is too small, because each cluster needs 256 addresses: use a larger subnet"
        )
    subnets = [each.network for each in interfaces]
    if not any(network.subnet_of(each) for each in subnets) or any(each.ip in network for each in interfaces):
        raise CannotStart(
            f"{NETWORK_VARIABLE}: choose an unused part of the container's subnet"
            f" ({', '.join(map(str, subnets)) or 'it has none'}), not {network}"
        )
    return network


def claim_network(network: IPv4Network) -> None:
    """Add the range to the loopback interface. Linux then treats all of it as local, and answers ARP for it."""
    try:
        _ioctl(_SET_ADDRESS, _ALIAS, network[1])
        _ioctl(_SET_MASK, _ALIAS, network.netmask)
    except OSError as error:
        advice = "add --cap-add NET_ADMIN to `docker run`" if error.errno == errno.EPERM else error.strerror
        raise CannotStart(f"{NETWORK_VARIABLE}: the container cannot use {network}: {advice}") from None


def _ioctl(request: int, interface: str, address: IPv4Address | None = None) -> IPv4Address:
    argument = _REQUEST.pack(interface.encode(), socket.AF_INET, address.packed if address else b"")
    with socket.socket() as any_socket:
        return IPv4Address(_REQUEST.unpack(fcntl.ioctl(any_socket, request, argument))[2])
