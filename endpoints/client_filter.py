"""Refuses clients that are outside their cluster's allowed networks, before any byte is exchanged."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import Final

from cluster.routing.endpoint import ClusterRoute
from cluster.routing.networks import contains
from runtime.logs import get_logger
from runtime.network.addresses import is_loopback
from runtime.network.engine_sockets import host_of

events = get_logger("endpoints")


class ClientFilter:
    """The allowed networks of all clusters. This machine's own clients are always admitted."""

    def __init__(self) -> None:
        self.refused: Final = Counter[str]()
        """By cluster: the number of refused connections."""
        self._networks: dict[str, tuple[str, ...]] = {}

    def update(self, routes: Iterable[ClusterRoute]) -> None:
        self._networks = {each.name: each.allowed_networks for each in routes if each.allowed_networks}
        for gone in self.refused.keys() - self._networks.keys():
            del self.refused[gone]

    def admits(self, cluster: str, client: asyncio.BaseTransport) -> bool:
        if (networks := self._networks.get(cluster)) is None:
            return True
        host = host_of(client, "peername")
        if host and (is_loopback(host) or host == host_of(client, "sockname") or contains(networks, host)):
            return True
        self.refused[cluster] += 1
        if self.refused[cluster].bit_count() == 1:  # so that a flood cannot fill the log
            reason = "it is outside the allowed networks"
            events.warning(
                "endpoint.refused", cluster=cluster, client=host, reason=reason, total=self.refused[cluster]
            )
        return False
