"""Parses a cluster's URL into the addresses at which other regions reach it."""

import re
from typing import Final
from urllib.parse import parse_qs, urlsplit

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.regions import Region
from cluster.routing.ports import BASE_PORT, BASE_PORTS, CONTROL_PORT
from runtime.network.addresses import host_and_port

_SCHEMES: Final = ("", "postgresql", "postgres", "mysql", "sixfold")
_NO_PASSWORD: Final = "remove the password from the URL, and put it in SIXFOLD_PASSWORD"


def names_control_plane(url: str) -> bool:
    """Return whether a URL that `parse_region` accepts has the parameter `control`."""
    return "control" in parse_qs(url.partition("?")[2])


def parse_region(name: str, url: str) -> Region:
    """Parse a region's URL. Raises CommandFailed, which never quotes the URL because it may contain a
    password.
    """
    # A URL parser would take a `/`, `?` or `#` in a password for the end of the address.
    if re.match(r"[^:/@]*:.+@", re.sub(r"^\s*\w+://", "", url)):
        raise CommandFailed(_NO_PASSWORD)
    try:
        parts = urlsplit(url.strip() if "://" in url else f"//{url.strip()}")
        if parts.scheme not in _SCHEMES or not parts.hostname or " " in parts.hostname:
            raise ValueError
        host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
        port = parts.port or (BASE_PORTS[EngineName.MYSQL] if parts.scheme == "mysql" else BASE_PORT)
        query = parse_qs(parts.query)
        control = query.get("control", [str(port + CONTROL_PORT)])[-1]
        control = f"{host}:{control}" if control.isdecimal() else control
        host_and_port(control)
    except ValueError:
        raise CommandFailed(
            "specify a cluster as HOST:PORT, or by the URL that `sixfold up` prints:"
            " postgresql://sixfold@127.0.0.1:5440/main"
        ) from None
    if "password" in query:
        raise CommandFailed(_NO_PASSWORD)
    return Region(name.strip().lower(), f"{host}:{port}", control)
