"""Passes the control plane's routes to the cluster proxies of one process, and reports their changes back."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from clients.capacity import report_gateway, wake
from clients.control import Routes
from cluster.capacity import GatewayCounts
from cluster.engine import EngineName
from cluster.routing.endpoint import ClusterRoute, Endpoint
from endpoints.client_filter import ClientFilter
from endpoints.gateway.cluster_proxy import ClusterProxy, PinState, StartupHandler
from endpoints.gateway.listener import GatewayListener
from endpoints.gateway.mysql.startup import MysqlStartupHandler
from endpoints.gateway.postgres.startup import PostgresStartupHandler
from endpoints.gateway.tls import GatewayTls
from runtime.loops import Signal, poll_until
from runtime.rpc.transport import Transport
from runtime.tls.directory import Tls
from volume.errors import VolumeError

STARTUP_HANDLERS: Final[
    Mapping[EngineName, Callable[[ClusterProxy, GatewayTls, Transport], StartupHandler]]
] = {
    EngineName.POSTGRES: PostgresStartupHandler,
    EngineName.MYSQL: MysqlStartupHandler,
}

_REPORT_INTERVAL_S: Final = 0.2
"""The minimum interval between reports, unless the control plane is waiting for one."""


class Gateway:
    """The cluster proxies of one process, by cluster name."""

    def __init__(self, transport: Transport, control: str, name: str, tls: Tls | None) -> None:
        self.name: Final = name
        self.proxies: Final[dict[str, ClusterProxy]] = {}
        self.client_filter: Final = ClientFilter()
        """The relays use it too."""
        self._transport = transport
        self._control = control
        self._tls = GatewayTls(tls)
        self._startup_handlers: dict[tuple[str, EngineName], StartupHandler] = {}
        self._changed = Signal()
        self._reported: list[GatewayCounts] | None = None

    def listener(self, endpoint: Endpoint) -> GatewayListener:
        proxy, key = self.proxies[endpoint.cluster], (endpoint.cluster, endpoint.engine)
        if key not in self._startup_handlers:
            self._startup_handlers[key] = STARTUP_HANDLERS[endpoint.engine](proxy, self._tls, self._transport)
        admits = partial(self.client_filter.admits, endpoint.cluster)
        return GatewayListener(endpoint.address, proxy, self._startup_handlers[key], admits)

    def take(self, routes: Routes) -> None:
        self.client_filter.update(routes.clusters)
        names = {each.cluster for each in routes.endpoints if each.gateway}
        self._tls.set_clusters(names)
        for gone in self.proxies.keys() - names:
            self.proxies.pop(gone).take(ClusterRoute(gone, stopped=True), None)
        self._startup_handlers = {
            key: startup_handler for key, startup_handler in self._startup_handlers.items() if key[0] in names
        }
        cluster_routes = {each.name: each for each in routes.clusters}
        writers = {each.cluster: each for each in routes.targets if each.writes}
        for name in names:
            if name not in self.proxies:
                waking = partial(wake, self._transport, self._control, name)
                self.proxies[name] = ClusterProxy(name, waking, self._changed.set)
            self.proxies[name].take(cluster_routes.get(name, ClusterRoute(name)), writers.get(name))
        if routes.wants_report:
            self._reported = None
            self._changed.set()

    async def report_loop(self) -> None:
        """Report changed counts and renew the certificate, until cancelled."""
        certifying = asyncio.create_task(self._tls.renew_loop(self._transport, self._control))
        try:
            while await self._changed.wait():
                if (counts := self.counts()) != self._reported:
                    await self._report(counts)
        finally:
            certifying.cancel()
            for proxy in self.proxies.values():
                proxy.close()

    async def _report(self, counts: list[GatewayCounts]) -> None:
        try:
            await report_gateway(self._transport, self._control, self.name, counts)
            self._reported = counts
        except VolumeError:
            self._changed.set()
            await asyncio.sleep(5 * _REPORT_INTERVAL_S)
        await poll_until(
            lambda: any(proxy.holds for proxy in self.proxies.values()),
            _REPORT_INTERVAL_S / 10,
            _REPORT_INTERVAL_S,
        )

    def counts(self) -> list[GatewayCounts]:
        return [
            GatewayCounts(
                name,
                proxy.completed_hold,
                sum(map(proxy.count, PinState)),
                proxy.count(PinState.ATTACHED) + proxy.count(PinState.PINNED),
                proxy.count(PinState.PINNED),
                proxy.counts["moved"],
                proxy.counts["ended"],
                proxy.in_use,
            )
            for name, proxy in self.proxies.items()
        ]
