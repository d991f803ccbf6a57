"""Global clusters. A name is only an API record in this region, and its member's record has that name.

A global cluster presents the regions of that member. Regions that only the command line has set up appear as a
global cluster with the member's name, which has no record.
"""

import uuid
from dataclasses import dataclass, replace
from typing import Final

from api.arns import ACCOUNT, arn, name_in, new_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid_cluster_state, invalid_combination
from api.rds.cluster.regions import detach_secondary, fail_over, may_have_regions, regions_of, switch_over
from api.rds.descriptions import cluster_fields, resource_id
from api.rds.engine.engines import ENGINES, engine_named
from api.rds.engine.versions import checked_series
from api.rds.inventory import Inventory, read_inventory
from api.rds.protocol.listing import paged
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields, pick, put_records
from cluster.engines.software import DEFAULT_SERIES
from cluster.states import REGION_OK
from proto import clusters_pb2
from proto import regions_pb2 as pb
from volume.errors import InvalidRequest, VolumeBusy
from volume.ids import MAIN_VOLUME

HOW_TO_ADD_REGIONS: Final = (
    "each secondary region is a deployment of its own: start it with `sixfold regions follow --cluster NAME`"
    " (docs/operate/regions.md)"
)

_KIND: Final = "global-cluster"
_NAME: Final = "GlobalClusterIdentifier"
_HAS_MAIN: Final = "HasSource"
"""Only the record of the global cluster of `main` has this field. It is false once `main` is removed."""

_STATE: Final = "InvalidGlobalClusterStateFault"
_OF_THE_CLUSTER: Final = (
    "Engine",
    "EngineVersion",
    "DatabaseName",
    "StorageEncrypted",
    "EngineLifecycleSupport",
)


@dataclass(frozen=True, slots=True)
class _Global:
    """One global cluster. `regions` is empty unless its member has other regions."""

    inventory: Inventory
    record: ApiRecord
    regions: pb.GlobalStatus

    @property
    def name(self) -> str:
        return name_in(self.record.key)

    @property
    def is_of_main(self) -> bool:
        return _HAS_MAIN in self.record.fields

    @property
    def source(self) -> str:
        """The cluster of this region that is a member; empty if there is none."""
        if self.is_of_main:
            return MAIN_VOLUME if self.regions.members or self.record.fields[_HAS_MAIN] else ""
        clusters = self.inventory.records_of("cluster").items()
        spelled = self.record.key.rpartition(":")[2]  # a cluster of the command line may have capitals
        unnamed = spelled if self.regions.members and not self.record.version else ""
        return next((name for name, each in clusters if each.fields.get(_NAME) == self.name), unnamed)

    @property
    def members(self) -> dict[str, pb.RegionStatus]:
        """The members by ARN."""
        if self.source and not self.regions.members:
            return {
                self.inventory.arn("cluster", self.source): pb.RegionStatus(role="primary", state=REGION_OK)
            }
        return {self._arn_of(each): each for each in self.regions.members}

    def _arn_of(self, region: pb.RegionStatus) -> str:
        """Return a member's ARN. If another region's would equal this region's, it gets a suffix."""
        own = self.inventory.arn("cluster", self.source)
        if region.name == self.regions.own:
            return own
        other = f"arn:aws:rds:{region.name}:{ACCOUNT}:cluster:{region.cluster or MAIN_VOLUME}"
        return f"{other}-peer" if other == own else other

    def member(self, identifier: str) -> pb.RegionStatus:
        """Find a member by its ARN or its region's name. A cluster's name means this region."""
        for key, each in self.members.items():
            own = [self.source] if key == self.inventory.arn("cluster", self.source) else []
            if identifier.lower() in map(str.lower, (key, each.name, *own)):
                return each
        known = ", ".join(self.members) or "none"
        raise ApiError(  # Terraform looks for these words
            "InvalidParameterValue",
            f"{identifier} is not found in global cluster {self.name}; its members: {known}",
        )


async def create_global_cluster(control: ControlClient, given: Fields) -> Fields:
    inventory, everyone = await _read_global_clusters(control)
    record = _new_record(inventory, given[_NAME]).with_fields(
        pick(given, "DeletionProtection", "EngineLifecycleSupport")
        | {"TagList": tags_in(given), "GlobalClusterResourceId": resource_id("global-cluster", uuid.uuid4())}
    )
    if not given.get("SourceDBClusterIdentifier"):
        engine = engine_named(given.get("Engine", ""))
        checked_series(engine, given.get("EngineVersion", DEFAULT_SERIES[engine]))
        usual = {"EngineVersion": DEFAULT_SERIES[engine], "StorageEncrypted": False}
        record = record.with_fields(usual | pick(given, *_OF_THE_CLUSTER) | {"Engine": ENGINES[engine]})
        return await _save(control, _Global(inventory, record, pb.GlobalStatus()), record, "")
    source = inventory.cluster(given["SourceDBClusterIdentifier"])
    described = cluster_fields(inventory, source)
    for name in ("Engine", "EngineVersion", "DatabaseName", "StorageEncrypted"):
        if given.get(name) and given[name] != described.get(name):
            raise invalid_combination(
                f"{name} comes from the source cluster, which has another value: omit it"
            )
    if source.name == MAIN_VOLUME:
        return await _create_for_main(control, inventory, everyone, record)
    if described.get(_NAME):
        raise invalid_cluster_state(f"{source.name} is already a member of {described[_NAME]}")
    record = record.with_fields({key: described.get(key) for key in _OF_THE_CLUSTER} | record.fields)
    return await _save(control, _Global(inventory, record, pb.GlobalStatus()), record, source.name)


async def _create_for_main(
    control: ControlClient, inventory: Inventory, everyone: list[_Global], record: ApiRecord
) -> Fields:
    found = next(
        (each for each in everyone if each.is_of_main), _Global(inventory, record, pb.GlobalStatus())
    )
    if found.record.version:
        raise ApiError(
            "GlobalClusterQuotaExceededFault",
            f"{MAIN_VOLUME} can have one global cluster, and {found.name} exists",
        )
    return await _save(control, found, record.with_fields({_HAS_MAIN: True}), MAIN_VOLUME)


def _new_record(inventory: Inventory, identifier: str) -> ApiRecord:
    record = inventory.record(_KIND, name := new_name(identifier))
    if record.version:
        raise ApiError("GlobalClusterAlreadyExistsFault", f"a global cluster named {name} already exists")
    return record


def joining(inventory: Inventory, given: Fields) -> tuple[Fields, list[clusters_pb2.Record]]:
    """Complete a CreateDBCluster request with the values of its global cluster, if it names one.

    The returned record makes the request fail if another cluster joins meanwhile.
    """
    if not given.get(_NAME):
        return given, []
    found = _Global(inventory, inventory.record(_KIND, name_in(given[_NAME])), pb.GlobalStatus())
    namesake = inventory.clusters.get(found.name)
    if not found.record.version and not (namesake and may_have_regions(namesake)):
        raise ApiError("GlobalClusterNotFoundFault", f"Global cluster {found.name} not found.")
    if found.source or found.is_of_main or not found.record.version:
        raise invalid_combination(
            f"Sixfold cannot add a secondary cluster to {found.name}: {HOW_TO_ADD_REGIONS}"
        )
    if ENGINES[engine_named(given["Engine"])] != found.record.fields["Engine"]:
        raise invalid_combination(f"{found.name} has the engine {found.record.fields['Engine']}")
    inherited = {key: value for key in _OF_THE_CLUSTER if (value := found.record.fields.get(key))}
    return inherited | given | {_NAME: found.name}, [found.record.saved()]


async def describe_global_clusters(control: ControlClient, given: Fields) -> Fields:
    """List the global clusters. Filters other than `region` are ignored, because Terraform sends one."""
    found = [await _named(control, given)] if given.get(_NAME) else (await _read_global_clusters(control))[1]
    for regions in (each["Values"] for each in given.get("Filters", []) if each["Name"] == "region"):
        found = [each for each in found if any(key.split(":")[3] in regions for key in each.members)]
    return paged(given, "GlobalClusters", map(_fields, found), _NAME)


async def modify_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found = await _named(control, given)
    if given.get("EngineVersion") not in (None, version := _fields(found)["EngineVersion"]):
        raise invalid_combination(
            f"the version cannot be changed from {version} here: modify the member cluster"
        )
    record = found.record.with_fields(pick(given, "DeletionProtection"))
    if (name := given.get("NewGlobalClusterIdentifier", found.name)).lower() != found.name:
        record = _new_record(found.inventory, name).with_fields(record.fields)
    return await _save(control, found, record, found.source)


async def delete_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found = await _named(control, given)
    if found.record.fields.get("DeletionProtection"):
        raise invalid_combination(f"{found.name} is protected: disable deletion protection first")
    if found.members:
        raise ApiError(_STATE, f"{found.name} is not empty: RemoveFromGlobalCluster removes each member")
    await put_records(control, found.record.removed())
    return {"GlobalCluster": _fields(found) | {"Status": "deleting"}}


async def remove_from_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found = await _named(control, given)
    member = found.member(given["DbClusterIdentifier"])
    if member.role == "primary" and found.regions.members:
        raise ApiError(_STATE, f"{member.name} is the primary: remove the secondaries first, or switch over")
    source, stays = found.source, member.name != found.regions.own
    if found.regions.members:
        # Without a record, the global cluster would vanish with its last secondary.
        if not found.record.version:
            await _save(control, found, found.record, source)
        await detach_secondary(control, source, found.regions, member)
        found = await _named(control, given)
    record = found.record.with_fields({_HAS_MAIN: stays}) if found.is_of_main else found.record
    return await _save(control, found, record, source if stays else "")


async def switchover_global_cluster(control: ControlClient, given: Fields) -> Fields:
    return await failover_global_cluster(control, given)


async def failover_global_cluster(control: ControlClient, given: Fields) -> Fields:
    """Make the target the primary. If it already is, nothing changes, so a client may retry."""
    if given.get("AllowDataLoss") and given.get("Switchover"):
        raise invalid_combination("give either AllowDataLoss or Switchover")
    found = await _named(control, given)
    target = found.member(given["TargetDbClusterIdentifier"])
    try:
        if target.role != "primary" and given.get("AllowDataLoss"):
            await fail_over(control, found.source, found.regions, target)
        elif target.role != "primary":
            await switch_over(control, found.source, target)
    except (InvalidRequest, VolumeBusy) as error:
        raise ApiError(_STATE, str(error)) from error
    return {"GlobalCluster": _fields(await _named(control, given))}


async def _read_global_clusters(control: ControlClient) -> tuple[Inventory, list[_Global]]:
    inventory = await read_inventory(control)
    clusters = filter(may_have_regions, inventory.clusters.values())
    regions = {each.name: await regions_of(control, each.name) for each in clusters}
    records, everyone = inventory.records_of(_KIND), []
    for record in records.values():
        found = _Global(inventory, record, pb.GlobalStatus())
        source = MAIN_VOLUME if found.is_of_main else found.source
        everyone.append(replace(found, regions=regions.pop(source, found.regions)))
    for name, of_cluster in regions.items():
        if of_cluster.members and name not in records:
            everyone.append(_Global(inventory, _unnamed_record(inventory, name), of_cluster))
    return inventory, everyone


def _unnamed_record(inventory: Inventory, cluster: str) -> ApiRecord:
    """Return the record, which is not stored, for regions that only the command line has set up."""
    if cluster == MAIN_VOLUME:
        return ApiRecord(arn(_KIND, cluster), {_HAS_MAIN: True})
    described = cluster_fields(inventory, inventory.clusters[cluster])
    id = {"GlobalClusterResourceId": f"global-{described['DbClusterResourceId']}"}
    return ApiRecord(arn(_KIND, cluster), pick(described, *_OF_THE_CLUSTER) | id)


async def _named(control: ControlClient, given: Fields) -> _Global:
    (_, everyone), name = await _read_global_clusters(control), name_in(given[_NAME])
    for each in everyone:
        if each.name == name:
            return each
    here = "".join(
        f" This region calls that of {MAIN_VOLUME} {each.name}." for each in everyone if each.is_of_main
    )
    raise ApiError("GlobalClusterNotFoundFault", f"Global cluster {name} not found.{here}")


async def _save(control: ControlClient, old: _Global, record: ApiRecord, source: str) -> Fields:
    """Store the record atomically with that of its member, so that no cluster joins two global clusters.

    An empty `source` removes the member.
    """
    changes = [record]
    if cluster := source or old.source:
        name = name_in(record.key) if source else None
        changes.append(old.inventory.record("cluster", cluster).with_fields({_NAME: name}))
    renamed = [old.record.removed()] if old.record.version and old.record.key != record.key else []
    await put_records(control, *(each.saved() for each in changes), *renamed)
    return {"GlobalCluster": _fields(await _named(control, {_NAME: record.key}))}


def _fields(found: _Global) -> Fields:
    name = MAIN_VOLUME if found.is_of_main else found.source
    source = (
        cluster_fields(found.inventory, found.inventory.clusters[name])
        if name in found.inventory.clusters
        else {}
    )
    members = found.members
    primary_term = (
        found.regions.primary_terms[-1] if found.regions.primary_terms else pb.PrimaryTerm(begun=True)
    )
    transition = "failing-over" if primary_term.cut_s else "switching-over"
    secondaries = [key for key, each in members.items() if each.role != "primary"]
    usual = {"DeletionProtection": False, "TagList": []} | pick(source, *_OF_THE_CLUSTER)
    real = {
        "GlobalClusterIdentifier": found.name,
        "GlobalClusterArn": found.record.key,
        "GlobalClusterResourceId": f"global-{source['DbClusterResourceId']}" if found.is_of_main else None,
        "Status": "available" if primary_term.begun else transition,
        "Endpoint": source["Endpoint"] if members else None,
        "GlobalClusterMembers": [_member_fields(key, each, secondaries) for key, each in members.items()],
    }
    real |= pick(source, "EngineVersion") | pick(found.record.fields, "GlobalClusterResourceId")
    return usual | found.record.fields | real


def _member_fields(key: str, region: pb.RegionStatus, secondaries: list[str]) -> Fields:
    if region.role == "primary":
        return {"DBClusterArn": key, "IsWriter": True, "Readers": secondaries}
    return {
        "DBClusterArn": key,
        "IsWriter": False,
        "Readers": [],
        "SynchronizationStatus": "connected" if region.state == REGION_OK else "pending-resync",
    }
