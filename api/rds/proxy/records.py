"""The API records of an RDS Proxy: the proxy, its one target group, its further endpoints, and its route.

A resource's ID is the number of its host. So two requests that choose the same host also store the same key,
and one of them is repeated.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from api.arns import arn
from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.rds.inventory import Inventory, read_inventory
from api.records import ApiRecord, Fields, get_records, put_records
from cluster.routing.proxy_routes import PROXY_ENDPOINT_HOSTS, PROXY_HOSTS, PROXY_ROUTE_PREFIX, ProxyRoute
from cluster.routing.released_addresses import RELEASED_KEY, ReleasedAddresses, owner_name
from proto import clusters_pb2 as pb

PROXY: Final = "db-proxy"
TARGET_GROUP: Final = "target-group"
PROXY_ENDPOINT: Final = "db-proxy-endpoint"
DEFAULT: Final = "default"
"""The name of a proxy's target group and of its own endpoint."""

_HOSTS: Final = {
    PROXY: (PROXY_HOSTS, "DBProxyQuotaExceededFault"),
    PROXY_ENDPOINT: (PROXY_ENDPOINT_HOSTS, "DBProxyEndpointQuotaExceededFault"),
}
_ID_PREFIXES: Final = {PROXY: "prx", TARGET_GROUP: "prx-tg", PROXY_ENDPOINT: "prx-endpoint"}


@dataclass(frozen=True, slots=True)
class Proxy:
    """A proxy as of one read."""

    inventory: Inventory
    record: ApiRecord
    route: ApiRecord
    """It belongs to the target cluster, and is not stored if there is none."""

    @property
    def name(self) -> str:
        return str(self.record.fields["DBProxyName"])

    @property
    def host(self) -> str:
        return str(self.record.fields["Endpoint"])

    @property
    def target_group(self) -> ApiRecord:
        return self.inventory.record(TARGET_GROUP, id_of(TARGET_GROUP, self.host))

    @property
    def endpoints(self) -> list[ApiRecord]:
        found = self.inventory.records_of(PROXY_ENDPOINT).values()
        return [each for each in found if each.fields["ProxyHost"] == self.host]

    @property
    def cluster(self) -> pb.Cluster | None:
        return self.inventory.clusters.get(self.route.cluster)

    def route_to(self, cluster: str, endpoints: Sequence[ApiRecord]) -> pb.Record:
        """Return the change that routes the proxy's own host and those of these endpoints to the cluster."""
        readers = [each.fields["Endpoint"] for each in endpoints if each.fields["TargetRole"] == "READ_ONLY"]
        writers = [each.fields["Endpoint"] for each in endpoints if each.fields["Endpoint"] not in readers]
        route = ProxyRoute([self.host, *writers], readers)
        return ApiRecord(self.route.key, route._asdict(), cluster, version=self.route.version).saved()


def id_of(kind: str, host: str) -> str:
    return f"{_ID_PREFIXES[kind]}-{int(host.rpartition('.')[2]):017x}"


async def new_record(control: ControlClient, inventory: Inventory, kind: str, name: str) -> ApiRecord:
    """Return the record for a new proxy or endpoint, with a free host as its Endpoint."""
    hosts, quota_error = _HOSTS[kind]
    record = (await get_records(control, RELEASED_KEY)).get(RELEASED_KEY)
    free = (each for each in hosts if arn(kind, id_of(kind, each)) not in inventory.records)
    if host := ReleasedAddresses(record.fields if record else {}).best(free, owner_name(kind, name.lower())):
        return ApiRecord(arn(kind, id_of(kind, host)), {"Endpoint": host})
    raise ApiError(quota_error, f"a deployment can have {len(hosts)} resources of the type {kind}")


async def read_proxies(control: ControlClient) -> tuple[Inventory, dict[str, Proxy]]:
    inventory, routes = await read_inventory(control), await get_records(control, PROXY_ROUTE_PREFIX)
    proxies = {}
    for id in inventory.listed(PROXY).values():
        record, key = inventory.record(PROXY, id), PROXY_ROUTE_PREFIX + id
        proxies[record.fields["DBProxyName"]] = Proxy(inventory, record, routes.get(key, ApiRecord(key)))
    return inventory, proxies


def proxy_named(proxies: dict[str, Proxy], name: str) -> Proxy:
    if name.lower() not in proxies:
        raise ApiError("DBProxyNotFoundFault", f"DBProxy {name} not found.")
    return proxies[name.lower()]


async def read_proxy(control: ControlClient, given: Fields) -> Proxy:
    """Return the request's proxy, and check the name of its target group."""
    _, proxies = await read_proxies(control)
    proxy = proxy_named(proxies, given["DBProxyName"])
    if (group := given.get("TargetGroupName", DEFAULT)) != DEFAULT:
        raise ApiError(
            "DBProxyTargetGroupNotFoundFault", f"{group} not found: the only target group is {DEFAULT}."
        )
    return proxy


async def save(control: ControlClient, cluster: str, *records: pb.Record) -> None:
    """Store the records. With a cluster, the control plane also sends its routes to the gateway again."""
    if cluster:
        await control.change(pb.ChangeClusterRequest(name=cluster, record=records))
    else:
        await put_records(control, *records)


def check_range(given: Fields, name: str, least: int, most: int) -> None:
    if not least <= given.get(name, least) <= most:
        raise invalid(f"{name} must be from {least} to {most}")
