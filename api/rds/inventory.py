"""The inventory of all clusters, snapshots, instances and API records. Most operations start by reading it
with `read_inventory`.

A `name` is a stored name (cluster/regional_names.py). An `identifier` is what a client has sent: an ARN, or a name
in the request's region. A `kind` is the resource type of an ARN.

A lookup never falls back to another region, because a retried deletion would then reach a resource of the
same name.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from api.arns import AUTOMATED, arn, kind_and_name, name_among, name_in, region_in
from api.control_client import ASK_S_MAX, ControlClient
from api.current_request import REQUEST_REGION
from api.errors import ApiError, invalid
from api.records import ApiRecord, Fields, get_records, pick
from cluster.regional_names import HOME_REGION, REGIONAL_NAME, free_stored_name, in_regions_of
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest, RecordChanged, VolumeBusy

CLUSTER_EXISTS: Final = "DBClusterAlreadyExistsFault"

_Creation = pb.MakeClusterRequest | pb.MakeSecondaryRequest | pb.MakeSnapshotRequest | pb.MakeInstanceRequest
_READS_MAX: Final = 8
_VOLUMES: Final = ("cluster", "cluster-snapshot")
"""These kinds share one namespace."""

_NOUNS: Final = {
    "cluster": "a cluster",
    "cluster-endpoint": "an endpoint",
    "cluster-pg": "a parameter group",
    "cluster-snapshot": "a snapshot",
    "db": "an instance",
    "es": "an event subscription",
    "pg": "a parameter group",
    "subgrp": "a subnet group",
}


@dataclass(frozen=True)
class Inventory:
    """The resources of all regions as of one read, by their stored names."""

    clusters: dict[str, pb.Cluster]
    snapshots: dict[str, pb.Cluster]
    records: dict[str, ApiRecord]

    @cached_property
    def instances(self) -> dict[str, tuple[pb.Cluster, pb.Instance]]:
        return {each.name: (cluster, each) for cluster in self.clusters.values() for each in cluster.instance}

    @cached_property
    def _endpoint_owners(self) -> dict[str, str]:
        return {it.name.lower(): each.name for each in self.clusters.values() for it in each.custom_endpoint}

    # Lookups by identifier

    def cluster(self, identifier: str) -> pb.Cluster:
        return self.clusters[self._existing("cluster", identifier, "DBClusterNotFoundFault")]

    def snapshot(self, identifier: str) -> pb.Cluster:
        return self.snapshots[
            self._existing("cluster-snapshot", identifier, "DBClusterSnapshotNotFoundFault")
        ]

    def instance(self, identifier: str) -> tuple[pb.Cluster, pb.Instance]:
        return self.instances[self._existing("db", identifier, "DBInstanceNotFound")]

    def _existing(self, kind: str, identifier: str, code: str) -> str:
        """Return the name, or raise ApiError. The ARN of another type is refused, because two types may share a name."""
        given = kind_and_name(identifier)[0] if identifier.startswith("arn:") else kind
        if kind != ("cluster" if given == "branch" else given):
            raise invalid(f"{identifier} has the wrong resource type: give a name, or {arn(kind, 'NAME')}")
        if not (name := self.find(kind, identifier)):
            raise ApiError(code, f"{code.partition('NotFound')[0]} {name_in(identifier)} not found.")
        return name

    def find(self, kind: str, identifier: str) -> str:
        """Return the name; empty if there is no such resource. This never falls back to another region."""
        names = self.listed(kind, region_in(identifier))
        return names.get(name_among(names, identifier), "")

    def listed(self, kind: str, region: str = "") -> dict[str, str]:
        """Map the identifiers of a region, by default the request's, to names.

        The command line can create a namesake of a regional resource. That one stays hidden in this region.
        """
        records = [self.record(kind, name) for name in self.names(kind)]
        scopes = ("", region or REQUEST_REGION.get())
        return {each.identifier: each.name for scope in scopes for each in records if each.scope == scope}

    # Lookups by name

    def names(self, kind: str) -> Collection[str]:
        known: dict[str, Collection[str]] = {
            "branch": self.clusters,
            "cluster": self.clusters,
            "cluster-endpoint": self._endpoint_owners,
            "cluster-snapshot": self.snapshots,
            "db": self.instances,
        }
        return known[kind] if kind in known else self.records_of(kind)

    def record(self, kind: str, name: str) -> ApiRecord:
        """Return the record, or an empty one, because the command line creates none."""
        key = arn(kind, name)
        if key in self.records:
            return self.records[key]
        if kind == "db" and name in self.instances:
            cluster = self.instances[name][0].name
            return ApiRecord(key, self._part_of(cluster, name), cluster, name)
        if kind == "cluster-endpoint" and (owner := self._endpoint_owners.get(name.lower())):
            return ApiRecord(key, self._part_of(owner, name), owner)
        if kind == "cluster-snapshot" and (snapshot := self.snapshots.get(name)):
            fields = self._part_of(snapshot.source, name)
            return ApiRecord(key, fields if is_automated(snapshot) else pick(fields, HOME_REGION), name)
        if kind == "branch" and name in self.clusters:
            return ApiRecord(key, self._part_of(name, self.identifier(name, "cluster")), name)
        if kind == "cluster" and name in self.clusters:
            return ApiRecord(key, {HOME_REGION: ""}, name)
        return ApiRecord(key, cluster=name if kind in _VOLUMES else "")

    def _part_of(self, cluster: str, identifier: str) -> Fields:
        return in_regions_of(self.record("cluster", cluster).fields, identifier)

    def records_of(self, kind: str) -> dict[str, ApiRecord]:
        """Return the records of one resource type in all regions, by name."""
        prefix = arn(kind, "")
        return {
            key.removeprefix(prefix): each for key, each in self.records.items() if key.startswith(prefix)
        }

    def region_of(self, cluster: str) -> str:
        """Return the region that the API has created the cluster in; otherwise empty."""
        record = self.records.get(arn("cluster", cluster))
        return record.region if record else ""

    def arn(self, kind: str, name: str) -> str:
        """Return the ARN that clients see."""
        record = self.record(kind, name)
        return record.arn.removesuffix(record.identifier) + self.identifier(name, kind)

    def identifier(self, name: str, kind: str = "cluster-snapshot") -> str:
        """Return the name that clients see."""
        if kind == "cluster-snapshot" and name in self.snapshots and is_automated(self.snapshots[name]):
            return name.replace(".", ":", 1)
        return self.record(kind, name).identifier

    def visible(self, kind: str, names: Iterable[str]) -> set[str]:
        """Return those of the names that the request's region shows.

        The region of a deleted resource is unknown, so its events and metrics appear wherever it has no namesake.
        """
        listed, existing = self.listed(kind), self.names(kind)
        shown = set(listed.values())
        return {each for each in names if each in shown or (each not in existing and each not in listed)}

    # New resources

    def new_record(self, kind: str, identifier: str, code: str, like: ApiRecord | None = None) -> ApiRecord:
        """Return the record for a new resource, with a free name. Raises ApiError with `code` if the identifier is taken.

        The resource exists in the request's region, or else in the regions of `like`.
        """
        scope, taken = like.scope if like else REQUEST_REGION.get(), set()
        for other in _VOLUMES if kind in _VOLUMES else (kind,):
            for each in (self.record(other, name) for name in self.names(other)):
                taken.add(each.name.lower())
                shares_region = not scope or each.scope in ("", scope)
                if (shares_region and each.identifier.lower() == identifier.lower()) or (
                    not scope and identifier in taken
                ):
                    raise ApiError(
                        code, f"{_NOUNS.get(other, 'a resource')} named {identifier} already exists"
                    )
        name = free_stored_name(identifier, scope, taken)
        fields = {HOME_REGION: scope, REGIONAL_NAME: identifier} if scope else {}
        return ApiRecord(
            arn(kind, name), fields, name if kind in _VOLUMES else "", name if kind == "db" else ""
        )


def is_automated(snapshot: pb.Cluster) -> bool:
    return bool(snapshot.expires_s) and snapshot.name.startswith(f"{AUTOMATED}.")


async def read_inventory(control: ControlClient, prefix: str = "arn:aws:rds:") -> Inventory:
    """Read the inventory, with the records whose keys have the prefix.

    A resource that is deleted while it is read has lost its record, and would appear in all regions. So
    the records are read before and after the resources, until none has disappeared.
    """
    records = await get_records(control, prefix)
    for _ in range(_READS_MAX):
        found = await control.describe()
        before, records = records, await get_records(control, prefix)
        if before.keys() <= records.keys():
            clusters = {each.name: each for each in found if not each.is_snapshot}
            return Inventory(clusters, {each.name: each for each in found if each.is_snapshot}, records)
    raise VolumeBusy("resources are being deleted faster than they can be listed; try again")


async def create(control: ControlClient, request: _Creation, timeout_s: float = ASK_S_MAX) -> None:
    """Send the request. Raises RecordChanged if another one, perhaps of another region, has just taken its name."""
    try:
        await control.change(request, timeout_s)
    except InvalidRequest as error:
        now = await read_inventory(control)
        is_instance = isinstance(request, pb.MakeInstanceRequest)
        if request.name in (now.instances if is_instance else now.clusters | now.snapshots):
            raise RecordChanged(str(error)) from error
        raise
