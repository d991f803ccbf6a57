"""The addresses that deleted resources have released, and the choice of an address for a new one. Pure.

Clients keep an address after its cluster is gone, and another clone would even accept their password. So an address
goes to another owner as late as possible. An *address* is a host on loopback, and a port on several machines.
"""

from collections.abc import Iterable, Mapping
from typing import Final

RELEASED_KEY: Final = "released-addresses"
"""The key of the API record that maps addresses to their last owners, in the order of their release. The control
plane writes it. It is an API record because the API chooses the hosts of proxies."""


class ReleasedAddresses:
    """Ranks free addresses for a new owner."""

    def __init__(self, owners: Mapping[str, object]) -> None:
        self._released = {address: (at, owner) for at, (address, owner) in enumerate(owners.items(), 1)}

    def rank(self, address: str, owner: str) -> int:
        """The owner's own former address comes first, then an unused one, and then the one that was released first."""
        at, last_owner = self._released.get(address, (0, None))
        return -1 if last_owner == owner else at

    def best(self, free: Iterable[str], owner: str) -> str:
        """Return the first address of the lowest rank; empty if none is free."""
        return min(free, key=lambda address: self.rank(address, owner), default="")


def owner_name(scope: str, name: str = "") -> str:
    """Name the owner of an address: a cluster and its endpoint, a cluster alone for its instances, or a resource type and a name."""
    return f"{scope}/{name}"
