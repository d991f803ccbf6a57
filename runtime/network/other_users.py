"""Tells the deployment's owners from the other users of a machine, among the SQL clients on loopback.

The engines trust loopback. So they see another user's connection as one from `cluster.routing.networks.OTHER_USER_HOST`,
and treat it like one from another machine (db_instance/engines/admission.py).
"""

import os
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from runtime.network.addresses import address_at
from runtime.network.socket_owner import owner_of

RELAYED_USER_HOST: Final = "127.255.255.253"
"""The source address of a relay's or a gateway's connection for another user. That connection itself is the owner's."""

ROOT_ENGINE_USER: Final = 61_000
"""The user of root's engines. No distribution uses this id: systemd lists 60706 to 61183 as unused."""

_FIRST_ROOT_ENGINE_USER: Final = 60_600
"""The same, on volumes that release 0.1.0 has created."""

_owners: Final = {0, os.geteuid()} if os.geteuid() else {0, ROOT_ENGINE_USER, _FIRST_ROOT_ENGINE_USER}


def add_owners_of(folder: Path) -> None:
    """Count the owners of this process's directory and of the data directory above it as owners.

    Call this before entering a user namespace, which hides the IDs of other users.
    """
    _owners.update(each.stat().st_uid for each in (folder, folder.resolve().parent))


def client_host(peer: tuple[Any, ...], own: tuple[Any, ...], engine_user: int = 0) -> str:
    """Return a client's IP address, or RELAYED_USER_HOST if it is on loopback and not known to be an owner's.

    `peer` and `own` are the socket addresses of the accepted connection.
    """
    host, own_host = unmapped(peer[0]), unmapped(own[0])
    if not ip_address(host).is_loopback:
        return host
    user = owner_of(address_at(host, peer[1]), address_at(own_host, own[1]))
    return host if user in _owners or user == engine_user else RELAYED_USER_HOST


def unmapped(host: str) -> str:
    """Return the IPv4 form of an address that an IPv6 socket reports for an IPv4 connection."""
    return host.removeprefix("::ffff:") if "." in host else host
