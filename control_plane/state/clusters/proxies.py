"""Derives the endpoints of RDS Proxies from their API records (cluster/routing/proxy_routes.py). Pure."""

from collections.abc import Iterator

from cluster.routing.endpoint import WRITER_ENDPOINT, BalancingPolicy, Endpoint
from cluster.routing.proxy_routes import PROXY_ROUTE_PREFIX, parse_proxy_route
from control_plane.state.api_records import fields_of, kind_and_name
from control_plane.state.state import State
from runtime.network.addresses import address_at, host_and_port


def tls_hosts(state: State) -> dict[str, tuple[str, ...]]:
    """Return, by cluster, the hosts of its proxies with RequireTLS and of their further endpoints."""
    found: dict[str, tuple[str, ...]] = {}
    for key, record in state.api_records.items():
        kind, id = kind_and_name(key)
        route = state.api_records.get(PROXY_ROUTE_PREFIX + id) if kind == "db-proxy" else None
        if route and fields_of(record).get("RequireTLS"):
            writers, readers = parse_proxy_route(route.json)
            found[route.cluster] = (*found.get(route.cluster, ()), *writers, *readers)
    return found


def proxy_endpoints(state: State) -> Iterator[Endpoint]:
    """Yield the endpoints of all proxies. Their hosts exist only in a deployment on one machine."""
    ports = {it.cluster: host_and_port(it.address)[1] for it in state.endpoints if it.name == WRITER_ENDPOINT}
    for key, record in state.api_records.items() if not state.machines else ():
        if key.startswith(PROXY_ROUTE_PREFIX) and record.cluster in ports:
            route = parse_proxy_route(record.json)
            for host in (*route.writer_hosts, *route.reader_hosts):
                writes = host in route.writer_hosts
                policy = BalancingPolicy.WRITER if writes else BalancingPolicy.READERS
                name, address = f"~proxy-{host.rpartition('.')[2]}", address_at(host, ports[record.cluster])
                yield Endpoint(name, address, cluster=record.cluster, spread=policy, gateway=writes)
