"""The gateway's Prometheus metrics."""

from collections.abc import Iterator

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from endpoints.gateway.cluster_proxy import PinState
from endpoints.gateway.gateways import Gateway
from runtime.metrics import counter, gauge, memory_metrics


class GatewayCollector(Collector):
    """A Prometheus collector for the sessions and the client hold of each cluster."""

    def __init__(self, gateways: Gateway) -> None:
        self._gateways = gateways

    def collect(self) -> Iterator[Metric]:
        by = ["cluster"]
        sessions = gauge("gateway_sessions", "Sessions of clients", by=[*by, "state"])
        holds = gauge("gateway_holds", "1 while new statements wait", by=by)
        moved = counter("gateway_moved", "Sessions that moved to a new writer", by=by)
        ended = counter("gateway_ended", "Sessions that were closed with their writer", by=by)
        for name, proxy in self._gateways.proxies.items():
            for pin_state in PinState:
                sessions.add_metric([name, pin_state.name.lower()], proxy.count(pin_state))
            holds.add_metric([name], proxy.holds)
            moved.add_metric([name], proxy.counts["moved"])
            ended.add_metric([name], proxy.counts["ended"])
        refused = counter(
            "endpoint_refused",
            "Connections from outside the allowed networks, also at relays",
            self._gateways.client_filter.refused,
            by=by,
        )
        yield from (sessions, holds, moved, ended, refused, *memory_metrics())
