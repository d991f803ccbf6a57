"""Pass-through sessions, whose bytes the gateway forwards without parsing them."""

from cluster.routing.endpoint import Target
from endpoints.gateway.cluster_proxy import ClusterProxy, PinState, is_same_writer
from endpoints.gateway.connection import Connection


class PassthroughSession:
    """A pass-through session. It is pinned, so it is lost with its writer."""

    def __init__(self, proxy: ClusterProxy, client: Connection, server: Connection, writer: Target) -> None:
        self._proxy = proxy
        self._connections = client, server
        self._writer = writer
        proxy.place(self, PinState.PINNED)
        server.follow(client.write, self._end)
        client.follow(server.write, self._end, server.write_eof)
        client.pair(server)

    def on_hold(self) -> None:
        pass

    def on_tick(self, now_s: float) -> None:
        pass

    def on_writer(self, writer: Target) -> None:
        if not is_same_writer(self._writer, writer):
            self._proxy.counts["ended"] += 1
            self._connections[1].abort()

    def _end(self) -> None:
        self._proxy.forget(self)
        for connection in self._connections:
            connection.close()
