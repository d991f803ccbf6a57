"""The target of a proxy: one cluster, with all its instances."""

from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_cluster_state, invalid_combination
from api.rds.cluster.regions import is_secondary
from api.rds.descriptions import cluster_fields, instance_fields
from api.rds.inventory import Inventory
from api.rds.protocol.listing import filtered, paged
from api.rds.proxy.proxies import FAMILIES
from api.rds.proxy.records import read_proxy, save
from api.records import Fields
from proto import clusters_pb2 as pb
from volume.ids import MAIN_VOLUME


async def register_db_proxy_targets(control: ControlClient, given: Fields) -> Fields:
    proxy = await read_proxy(control, given)
    cluster = proxy.inventory.cluster(_cluster_in(given))
    if proxy.cluster is not None:
        raise ApiError(
            "DBProxyTargetAlreadyRegisteredFault", f"{proxy.name} already has the target {proxy.cluster.name}"
        )
    if FAMILIES[cluster.engine] != proxy.record.fields["EngineFamily"]:
        raise invalid(f"{cluster.name} needs a proxy with the EngineFamily {FAMILIES[cluster.engine]}")
    if cluster.name == MAIN_VOLUME and sum(each.writes for each in cluster.instance) > 1:
        raise invalid_cluster_state(
            "the gateway does not serve a multi-writer cluster: use its cluster endpoint"
        )
    if await is_secondary(control, cluster):
        raise invalid_cluster_state("the gateway does not serve a secondary region: use its reader endpoint")
    # The proxy's record is stored too, so that this fails if the proxy or its endpoints change meanwhile.
    await save(control, cluster.name, proxy.route_to(cluster.name, proxy.endpoints), proxy.record.saved())
    return {"DBProxyTargets": _targets(proxy.inventory, cluster)}


async def deregister_db_proxy_targets(control: ControlClient, given: Fields) -> Fields:
    proxy, name = await read_proxy(control, given), _cluster_in(given)
    if not proxy.route.cluster or proxy.route.cluster != proxy.inventory.find("cluster", name):
        raise ApiError("DBProxyTargetNotFoundFault", f"{name} is not a target of {proxy.name}")
    await save(control, proxy.route.cluster, proxy.route.removed())
    return {}


async def describe_db_proxy_targets(control: ControlClient, given: Fields) -> Fields:
    proxy = await read_proxy(control, given)
    found = [] if proxy.cluster is None else _targets(proxy.inventory, proxy.cluster)
    return paged(
        given, "Targets", filtered(given, found, {}), lambda it: f"{it['Type']} {it['RdsResourceId']}"
    )


def _cluster_in(given: Fields) -> str:
    if given.get("DBInstanceIdentifiers") or len(given.get("DBClusterIdentifiers", [])) != 1:
        raise invalid_combination(
            "the target of a proxy is a cluster: give exactly one in DBClusterIdentifiers"
        )
    return str(given["DBClusterIdentifiers"][0])


def _targets(inventory: Inventory, cluster: pb.Cluster) -> list[Fields]:
    """Describe the cluster and then its instances. Terraform takes the first target as the registered one."""
    found = cluster_fields(inventory, cluster)
    own = {"Type": "TRACKED_CLUSTER", "RdsResourceId": found["DBClusterIdentifier"], "Port": found["Port"]}
    return [own, *(_instance_target(inventory, cluster, each) for each in cluster.instance)]


def _instance_target(inventory: Inventory, cluster: pb.Cluster, instance: pb.Instance) -> Fields:
    found = instance_fields(inventory, cluster, instance)
    is_available = instance.serves or (cluster.paused and not cluster.stopped)
    why = "its cluster is a secondary region" if cluster.is_secondary else found["DBInstanceStatus"]
    failed = {"State": "UNAVAILABLE", "Reason": "CONNECTION_FAILED", "Description": why}
    return {
        "Type": "RDS_INSTANCE",
        "RdsResourceId": found["DBInstanceIdentifier"],
        "TargetArn": found["DBInstanceArn"],
        "TrackedClusterId": found["DBClusterIdentifier"],
        "Endpoint": found["Endpoint"]["Address"],
        "Port": found["Endpoint"]["Port"],
        "Role": "READ_WRITE" if instance.writes and not cluster.is_secondary else "READ_ONLY",
        "TargetHealth": {"State": "AVAILABLE"} if is_available and not cluster.is_secondary else failed,
    }
