"""The cluster endpoint operations. A custom endpoint has its own host, and the port of its cluster."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from api.arns import name_in, new_name, region_in
from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_combination
from api.rds.descriptions import endpoint_host
from api.rds.inventory import Inventory, read_inventory
from api.rds.protocol.listing import filtered, matches, paged
from api.rds.tags import tags_in
from api.records import Fields
from cluster.regional_names import in_regions_of
from cluster.routing.endpoint import CUSTOM_ENDPOINTS_MAX, READER_ENDPOINT, BalancingPolicy
from proto import clusters_pb2 as pb

_KIND: Final = "cluster-endpoint"
_EXISTS: Final = "DBClusterEndpointAlreadyExistsFault"
_POLICIES: Final = {"READER": BalancingPolicy.READERS, "ANY": BalancingPolicy.ALL}
_FILTERS: Final = {
    "db-cluster-endpoint-type": "EndpointType",
    "db-cluster-endpoint-custom-type": "CustomEndpointType",
    "db-cluster-endpoint-id": "DBClusterEndpointIdentifier",
    "db-cluster-endpoint-status": "Status",
}


async def create_db_cluster_endpoint(control: ControlClient, given: Fields) -> Fields:
    inventory, name = await read_inventory(control), new_name(given["DBClusterEndpointIdentifier"])
    cluster = inventory.cluster(given["DBClusterIdentifier"])
    if name == READER_ENDPOINT:
        raise ApiError(_EXISTS, f"an endpoint named {name} already exists")
    record = inventory.new_record(_KIND, name, _EXISTS, like=inventory.record("cluster", cluster.name))
    if len(cluster.custom_endpoint) >= CUSTOM_ENDPOINTS_MAX:
        raise ApiError(
            "DBClusterEndpointQuotaExceededFault",
            f"a cluster can have at most {CUSTOM_ENDPOINTS_MAX} custom endpoints",
        )
    record = replace(record, cluster=cluster.name).with_fields({"TagList": tags_in(given)})
    # The command line removes an endpoint without its record.
    stale = inventory.record(_KIND, record.name).removed()
    endpoint = _changed(inventory, cluster, pb.CustomEndpoint(name=record.name), given)
    return await _put(control, cluster, endpoint, stale, record.saved())


async def modify_db_cluster_endpoint(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    cluster, endpoint = _find(inventory, given["DBClusterEndpointIdentifier"])
    return await _put(control, cluster, _changed(inventory, cluster, endpoint, given))


async def delete_db_cluster_endpoint(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    cluster, endpoint = _find(inventory, given["DBClusterEndpointIdentifier"])
    records = [inventory.record(_KIND, endpoint.name).removed()]
    await control.change(pb.DropEndpointRequest(cluster=cluster.name, name=endpoint.name, record=records))
    return _fields(inventory, cluster, endpoint) | {"Status": "deleting"}


async def describe_db_cluster_endpoints(control: ControlClient, given: Fields) -> Fields:
    """List endpoints. As in AWS, a name without a match yields an empty list."""
    inventory = await read_inventory(control)
    found = [
        *(fields for each in _clusters(inventory) for fields in _built_in(inventory, each)),
        *(_fields(inventory, cluster, each) for cluster, each in _custom(inventory)),
    ]
    for key in ("DBClusterIdentifier", "DBClusterEndpointIdentifier"):
        if given.get(key):
            found = [each for each in found if matches(each, key, given[key])]
    return paged(given, "DBClusterEndpoints", filtered(given, found, _FILTERS), _order)


def _changed(
    inventory: Inventory, cluster: pb.Cluster, old: pb.CustomEndpoint, given: Fields
) -> pb.CustomEndpoint:
    """Apply the request to an endpoint. A member list replaces both old lists, because an endpoint has only
    one of them.
    """
    if (kind := given.get("EndpointType", "").upper()) not in _POLICIES and "EndpointType" in given:
        raise invalid("EndpointType must be READER or ANY")
    new = pb.CustomEndpoint(name=old.name, spread=_POLICIES.get(kind, old.spread))
    only, besides = (given.get(key) for key in ("StaticMembers", "ExcludedMembers"))
    if only and besides:
        raise invalid_combination("give either StaticMembers or ExcludedMembers")
    new.only.extend(old.only if only is None and not besides else _members(inventory, cluster, only or []))
    new.besides.extend(
        old.besides if besides is None and not only else _members(inventory, cluster, besides or [])
    )
    return new


def _members(inventory: Inventory, cluster: pb.Cluster, identifiers: list[str]) -> Iterator[str]:
    for owner, instance in map(inventory.instance, identifiers):
        if owner.name != cluster.name:
            raise invalid(f"{instance.name} is an instance of {owner.name}, not of {cluster.name}")
        yield instance.name


async def _put(
    control: ControlClient, cluster: pb.Cluster, endpoint: pb.CustomEndpoint, *records: pb.Record
) -> Fields:
    await control.change(pb.PutEndpointRequest(cluster=cluster.name, endpoint=endpoint, record=records))
    inventory = await read_inventory(control)
    return _fields(inventory, *_find(inventory, inventory.arn(_KIND, endpoint.name)))


def _clusters(inventory: Inventory, region: str = "") -> list[pb.Cluster]:
    return [inventory.clusters[name] for name in inventory.listed("cluster", region).values()]


def _custom(inventory: Inventory, region: str = "") -> list[tuple[pb.Cluster, pb.CustomEndpoint]]:
    return [(cluster, each) for cluster in _clusters(inventory, region) for each in cluster.custom_endpoint]


def _find(inventory: Inventory, identifier: str) -> tuple[pb.Cluster, pb.CustomEndpoint]:
    for cluster, each in _custom(inventory, region_in(identifier)):
        if inventory.identifier(each.name, _KIND).lower() == name_in(identifier):
            return cluster, each
    raise ApiError("DBClusterEndpointNotFoundFault", f"DBClusterEndpoint {identifier} not found.")


def _order(fields: Fields) -> str:
    """On several machines, all endpoints have the same host."""
    keys = ("DBClusterIdentifier", "EndpointType", "Endpoint", "DBClusterEndpointIdentifier")
    return " ".join(fields.get(key, "") for key in keys)


def _built_in(inventory: Inventory, cluster: pb.Cluster) -> list[Fields]:
    addresses = {"WRITER": cluster.endpoint, "READER": cluster.reader_endpoint}
    return [_common(inventory, cluster, kind, address) for kind, address in addresses.items() if address]


def _common(inventory: Inventory, cluster: pb.Cluster, kind: str, address: str) -> Fields:
    record = inventory.record("cluster", cluster.name)
    return in_regions_of(record.fields, record.identifier) | {
        "DBClusterIdentifier": record.identifier,
        "Endpoint": endpoint_host(cluster, address),
        "EndpointType": kind,
        "Status": "inactive" if kind == "WRITER" and cluster.is_secondary else "available",
    }


def _fields(inventory: Inventory, cluster: pb.Cluster, endpoint: pb.CustomEndpoint) -> Fields:
    record = inventory.record(_KIND, endpoint.name)
    return _common(inventory, cluster, "CUSTOM", endpoint.address) | {
        "DBClusterEndpointIdentifier": record.identifier,
        "DBClusterEndpointResourceIdentifier": f"cluster-endpoint-{cluster.number}-{endpoint.name}",
        "DBClusterEndpointArn": record.arn,
        "CustomEndpointType": "READER" if endpoint.spread == BalancingPolicy.READERS else "ANY",
        "StaticMembers": [inventory.identifier(each, "db") for each in endpoint.only],
        "ExcludedMembers": [inventory.identifier(each, "db") for each in endpoint.besides],
    }
