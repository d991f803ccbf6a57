"""Tells which storage nodes are distant. Traffic to those is compressed, because a cloud charges for it. Pure."""

from typing import NamedTuple

from runtime.network.addresses import host_and_port, is_loopback


class Locality(NamedTuple):
    """The zone of an instance, and the host on which it listens."""

    az: str
    host: str = ""

    def is_distant(self, az: str, address: str) -> bool:
        """Return whether a peer is in another zone and on another machine. One machine may stand in for several zones."""
        host, _ = host_and_port(address)
        return az != self.az and host != self.host and not is_loopback(host)
