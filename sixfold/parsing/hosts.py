"""Parses and resolves the machine addresses and zones that users type."""

import errno
import re
import socket
from ipaddress import ip_address

import typer

from clients.deployment.access import TypedAddress, split_address
from cluster.errors import CommandFailed
from control_plane.state.models.machines import is_full_name
from runtime.network.addresses import is_loopback
from volume.ids import ZONE_NAMES


def parse_address(text: str) -> TypedAddress:
    """Like `split_address`, but raises typer.BadParameter."""
    try:
        return split_address(text)
    except CommandFailed as error:
        raise typer.BadParameter(str(error)) from None


def parse_zone(text: str) -> str:
    """Parse az2, AZ-2 or 2. Raises typer.BadParameter."""
    if (zone := "az" + re.sub(r"^az[ _-]?", "", text.strip().lower())) not in ZONE_NAMES:
        raise typer.BadParameter(f"unknown zone {text!r}; choose one of {', '.join(ZONE_NAMES)}")
    return zone


def resolve(host: str) -> list[str]:
    """The IP addresses of a name, IPv4 first. Raises CommandFailed."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise CommandFailed(f"cannot resolve {host!r} ({error}): use its IP address") from error
    return sorted(dict.fromkeys(str(each[4][0]) for each in found), key=lambda each: ":" in each)


def own_address(host: str) -> str:
    """Return the address at which other machines reach this one. Raises CommandFailed.

    A fully qualified name is kept if it resolves only to this machine, so that the IP address may change
    across a restart. Any other name is replaced by an IP address, because other machines may not resolve it.
    """
    found = resolve(host)
    reachable = [each for each in found if not is_loopback(each) and not ip_address(each).is_unspecified]
    if own := [each for each in reachable if _is_own(each)]:
        return host if own == found and is_full_name(host) else own[0]
    named = host if found == [host] else f"{host} ({', '.join(found)})"
    why = (
        "is not an address of this machine"
        if reachable
        else "is not an address at which other machines can reach this one"
    )
    raise CommandFailed(f"{named} {why}: set --listen to an address that `hostname -I` prints")


def address_towards(other: str) -> str:
    """Return the source address of this machine's route to `other`.

    No packet is sent. Raises CommandFailed.
    """
    with _probe(other) as probe:
        try:
            probe.connect((other, 1))
        except OSError as error:
            raise CommandFailed(f"this machine has no route to {other}: {error.strerror}") from error
        return str(probe.getsockname()[0])


def _is_own(address: str) -> bool:
    try:
        with _probe(address) as probe:
            probe.bind((address, 0))
    except OSError as error:
        if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EINVAL):
            return False
        raise
    return not ip_address(address).is_multicast


def _probe(address: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
