"""The inventory of all clusters, snapshots, instances and API records. Most operations start by reading it
with `read_inventory`.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from api.arns import AUTOMATED, arn, kind_and_name, name_among
from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.records import HOME_REGION, ApiRecord, get_records
from proto import clusters_pb2 as pb


@dataclass(frozen=True, slots=True)
class Inventory:
    """The inventory as of one read. Methods take a name or an ARN, and raise RDS's error for a missing
    resource.
    """

    clusters: dict[str, pb.Cluster]
    snapshots: dict[str, pb.Cluster]
    records: dict[str, ApiRecord]

    @property
    def instances(self) -> dict[str, tuple[pb.Cluster, pb.Instance]]:
        return {each.name: (cluster, each) for cluster in self.clusters.values() for each in cluster.instance}

    def cluster(self, identifier: str) -> pb.Cluster:
        if (name := _name_of("cluster", self.clusters, identifier)) not in self.clusters:
            raise ApiError("DBClusterNotFoundFault", f"DBCluster {name} not found.")
        return self.clusters[name]

    def snapshot(self, identifier: str) -> pb.Cluster:
        if (name := _name_of("cluster-snapshot", self.snapshots, identifier)) not in self.snapshots:
            raise ApiError("DBClusterSnapshotNotFoundFault", f"DBClusterSnapshot {name} not found.")
        return self.snapshots[name]

    def instance(self, identifier: str) -> tuple[pb.Cluster, pb.Instance]:
        if (name := _name_of("db", self.instances, identifier)) not in self.instances:
            raise ApiError("DBInstanceNotFound", f"DBInstance {name} not found.")
        return self.instances[name]

    def record(self, kind: str, name: str) -> ApiRecord:
        """Return the record, or an empty one, because the command line creates none. `kind` is the ARN's
        resource type.
        """
        key = arn(kind, name)
        if key in self.records:
            return self.records[key]
        if kind == "db" and name in self.instances:
            cluster = self.instances[name][0].name
            return ApiRecord(key, {HOME_REGION: self.region_of(cluster)}, cluster, name)
        if kind == "cluster-snapshot" and name in self.snapshots:
            return ApiRecord(key, {HOME_REGION: self.region_of(self.snapshots[name].source)}, name)
        if kind in ("cluster", "branch") and name in self.clusters:
            return ApiRecord(key, {HOME_REGION: self.region_of(name)}, name)
        return ApiRecord(key, cluster=name if kind in ("cluster", "cluster-snapshot") else "")

    def region_of(self, cluster: str) -> str:
        """Return the region that the API has created the cluster in; otherwise empty."""
        record = self.records.get(arn("cluster", cluster))
        return record.region if record else ""

    def arn(self, kind: str, name: str) -> str:
        """Return the ARN that clients see."""
        return self.record(kind, name).arn.removesuffix(name) + self.identifier(name)

    def identifier(self, name: str) -> str:
        """Return the name that clients see."""
        is_renamed = name in self.snapshots and is_automated(self.snapshots[name])
        return name.replace(".", ":", 1) if is_renamed else name

    def records_of(self, kind: str) -> dict[str, ApiRecord]:
        """Return the records of one resource type, by name."""
        prefix = arn(kind, "")
        return {
            key.removeprefix(prefix): each for key, each in self.records.items() if key.startswith(prefix)
        }

    def check_free(self, name: str, code: str = "DBClusterAlreadyExistsFault") -> None:
        """Raise ApiError if the name is taken. Clusters and snapshots share one namespace."""
        name = name_among((*self.clusters, *self.snapshots), name.lower())
        if name in self.clusters or name in self.snapshots:
            raise ApiError(
                code, f"a {'cluster' if name in self.clusters else 'snapshot'} named {name} already exists"
            )


def _name_of(kind: str, names: Iterable[str], identifier: str) -> str:
    """Resolve a name or an ARN. The ARN of another type is refused, because two types may share a name."""
    given = kind_and_name(identifier)[0] if identifier.startswith("arn:") else kind
    if kind != ("cluster" if given == "branch" else given):
        raise invalid(f"{identifier} has the wrong resource type: give a name, or {arn(kind, 'NAME')}")
    return name_among(names, identifier)


def is_automated(snapshot: pb.Cluster) -> bool:
    return bool(snapshot.expires_s) and snapshot.name.startswith(f"{AUTOMATED}.")


async def read_inventory(control: ControlClient) -> Inventory:
    found = await control.describe()
    return Inventory(
        {each.name: each for each in found if not each.is_snapshot},
        {each.name: each for each in found if each.is_snapshot},
        await get_records(control, "arn:aws:rds:"),
    )
