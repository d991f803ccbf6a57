"""The part of CreateDBCluster and ModifyDBCluster that concerns a global cluster.

Its first cluster is the primary. Each further one is a secondary in this deployment, which shares the primary's
pages (control_plane/regions/local_secondaries.py).
"""

from dataclasses import replace
from typing import Final

from api.arns import region_in
from api.control_client import ControlClient
from api.current_request import REQUEST_REGION
from api.errors import ApiError, invalid_combination
from api.rds.cluster.global_records import (
    INVALID_STATE,
    OF_THE_CLUSTER,
    Global,
    global_fields,
    members_in,
)
from api.rds.engine.engines import ENGINES, engine_named
from api.rds.engine.versions import checked_series
from api.rds.inventory import Inventory, create
from api.records import ApiRecord, Fields, pick
from cluster.regional_names import GLOBAL_CLUSTER, HAS_MAIN
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest

_OF_THE_PRIMARY: Final = ("DatabaseName", "ManageMasterUserPassword", "MasterUsername", "MasterUserPassword")


def joining(found: Global, given: Fields) -> Fields:
    """Validate a CreateDBCluster request, and complete it with the values of its global cluster."""
    described, engine = global_fields(found), engine_named(given["Engine"])
    if ENGINES[engine] != described["Engine"]:
        raise invalid_combination(f"{found.name} has the engine {described['Engine']}")
    if described.get("StorageEncrypted") and given.get("StorageEncrypted") is False:
        raise invalid_combination(f"{found.name} has StorageEncrypted, and so has each of its clusters")
    if found.source:
        _check_secondary(found, given)
        version = described["EngineVersion"]
        if checked_series(engine, given.get("EngineVersion") or version) != checked_series(engine, version):
            raise invalid_combination(f"{found.name} has the version {version}, and so has each secondary")
    elif found.is_of_main:
        raise invalid_combination(f"{found.name} was created for main: delete it, and create it again")
    inherited = {key: value for key in OF_THE_CLUSTER if (value := described.get(key))}
    return inherited | given | {GLOBAL_CLUSTER: found.name}


def _check_secondary(found: Global, given: Fields) -> None:
    if found.regions.members and not found.regions.is_local:
        raise invalid_combination(
            f"the regions of {found.name} are deployments of their own: add another with `sixfold regions follow`"
        )
    if (region := REQUEST_REGION.get()) in map(region_in, found.members):
        raise invalid_combination(f"{found.name} already has a cluster in {region}: use another region")
    for name in _OF_THE_PRIMARY:
        if given.get(name):
            raise invalid_combination(
                f"a secondary cluster has the users and databases of its primary: omit {name}"
            )


async def create_secondary(control: ControlClient, found: Global, clone: pb.MakeClusterRequest) -> None:
    """Create a secondary with the name, settings and records of this request for a clone."""
    request = pb.MakeSecondaryRequest(
        name=clone.name,
        region=REQUEST_REGION.get(),
        source=clone.source,
        source_region=region_in(found.inventory.arn("cluster", clone.source)),
        port=clone.port,
        window_s=clone.window_s,
        options=clone.options,
        capacity=clone.capacity,
        deletion_protection=clone.deletion_protection,
        record=[*clone.record, _independent_of_main(found).saved()],
    )
    try:
        await create(control, request)
    except InvalidRequest as error:
        raise ApiError(INVALID_STATE, str(error)) from error


def _independent_of_main(found: Global) -> ApiRecord:
    """Return the global cluster's record. After a switchover, it must be able to continue without `main`."""
    fields = pick(global_fields(found), *OF_THE_CLUSTER, "GlobalClusterResourceId") | found.record.fields
    return replace(found.record, fields={key: value for key, value in fields.items() if key != HAS_MAIN})


def check_sets_password(inventory: Inventory, cluster: ApiRecord) -> None:
    """Raise ApiError if a new password, which all members get, would outdate the secret of another member."""
    for each in members_in(inventory, cluster.fields.get(GLOBAL_CLUSTER) or ""):
        if each.key != cluster.key and each.fields.get("MasterUserSecret"):
            raise invalid_combination(
                f"{each.arn} manages the password of the global cluster: change it there"
            )
