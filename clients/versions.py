"""Refuses new features while part of a deployment runs an older release.

An older process ignores the fields and API records that it does not know, so it would report success and do
something else. An older control plane can also become the leader at any time, and cannot read new kinds of
metadata. The check is in the client, because the current leader may be such a control plane.
"""

from typing import Final

from google.protobuf.message import Message

from clients.service import service_of
from cluster.clone_records import SCRIPT_PREFIX, STAGING_PREFIX
from cluster.imports import RECORD_PREFIX
from cluster.networks import NETWORKS_PREFIX
from cluster.schedules import BACKUP_JOBS, backup_schedule_prefix
from proto.machines_pb2 import GetOlderMachinesReply, GetOlderMachinesRequest
from runtime.rpc.transport import Transport
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME

_REGIONS: Final = "a global database of another cluster than main"

_NEW_METHODS: Final = {
    "clusters.FetchSoftwareRequest": "changing an engine version or its extensions",
    "clusters.ResetClusterRequest": "resetting a clone",
    "machines.RotateRequest": "rotating the CA or the passwords",
    "upgrades.StartUpgradeRequest": "upgrading an engine",
}
_NEW_FIELDS: Final = {
    "archive.SetBackupRequest.take_over": "taking over a backup",
    "clusters.ChangeClusterRequest.new_name": "renaming a cluster",
    "clusters.ChangeClusterRequest.software": "changing an engine version or its extensions",
    "clusters.ChangeInstanceRequest.new_name": "renaming an instance",
    "clusters.ChangeInstanceRequest.settings": "an instance's own parameters",
    "clusters.MakeClusterRequest.aurora_defaults": "a cluster with Aurora's defaults",
    "clusters.MakeClusterRequest.engine_version": "choosing an engine version",
    "clusters.MakeInstanceRequest.settings": "an instance's own parameters",
    "regions.JoinRequest.cluster": _REGIONS,
    "regions.LeaveRequest.cluster": _REGIONS,
    "regions.LimitLagRequest.cluster": _REGIONS,
    "regions.PromoteRequest.cluster": _REGIONS,
    "regions.SwitchoverRequest.cluster": _REGIONS,
    "trust.SetRegionTokenRequest.cluster": _REGIONS,
}
_NEW_RECORDS: Final = {
    NETWORKS_PREFIX: "a list of allowed networks",
    RECORD_PREFIX: "an import",
    SCRIPT_PREFIX: "a prepared clone",
    STAGING_PREFIX: "a prepared clone",
    **dict.fromkeys(map(backup_schedule_prefix, BACKUP_JOBS), "a backup's schedule"),
}


def new_feature_in(request: Message) -> str:
    """Name a feature of the request that older releases lack; empty if there is none."""
    name = request.DESCRIPTOR.full_name.removeprefix("sixfold.")
    given = {field.name: value for field, value in request.ListFields()}
    if given.get("cluster") == MAIN_VOLUME:  # older releases assume this
        del given["cluster"]
    if "source" in given:  # a copy keeps the defaults of its source
        given.pop("aurora_defaults", None)
    keys = [each.key for each in given.get("record", ()) if each.json]
    features = [
        _NEW_METHODS.get(name),
        *(_NEW_FIELDS.get(f"{name}.{field}") for field in given),
        *(feature for prefix, feature in _NEW_RECORDS.items() for key in keys if key.startswith(prefix)),
    ]
    return next(filter(None, features), "")


async def check_supported(transport: Transport, address: str, request: Message, timeout_s: float) -> None:
    """Raise InvalidRequest if the request needs this release, and the deployment still runs an older one."""
    if not (feature := new_feature_in(request)):
        return
    question = GetOlderMachinesRequest()
    try:
        reply = await service_of(question).ask(transport, address, question, GetOlderMachinesReply, timeout_s)
        older = ", ".join(reply.machine)
    except InvalidRequest:  # it lacks this method
        older = "the control plane"
    if older:
        raise InvalidRequest(
            f"{feature} needs this release of Sixfold on every machine: upgrade {older} first"
        )
