"""Refuses new features while part of a deployment runs an older release.

An older process ignores the fields that it does not know, so it would report success and do
something else. An older control plane can also become the leader at any time, and cannot read new kinds of
metadata. The check is in the client, because the current leader may be such a control plane.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from google.protobuf.message import Message

from clients.service import service_of
from cluster.versions import BEFORE_FORMAT_11, OLDER
from proto.machines_pb2 import GetOlderMachinesReply, GetOlderMachinesRequest
from runtime.rpc.transport import Transport
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME

_LEADER: Final = "the control plane"
_REGIONS: Final = "a global database of another cluster than main"

_NEW: Final = {
    "clusters.FetchSoftwareRequest": "changing an engine version or its extensions",
    "clusters.ResetClusterRequest": "resetting a clone",
    "machines.RotateRequest": "rotating the CA or the passwords",
    "upgrades.StartUpgradeRequest": "upgrading an engine",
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
_NEWEST: Final = {
    "clusters.ChangeClusterRequest.allowed_networks": "a list of allowed networks",
    "clusters.ChangeClusterRequest.backup_schedule": "a backup's schedule",
    "clusters.ChangeClusterRequest.deletion_protection": "changing deletion protection",
    "clusters.ChangeClusterRequest.importing": "an import",
    "clusters.ChangeClusterRequest.parameters": "changing single parameters",
    "clusters.ChangeClusterRequest.scaling": "changing auto scaling together with other settings",
    "clusters.GetImportRequest": "an import",
    "clusters.GetParametersRequest": "listing parameters",
    "clusters.GetPrepareScriptRequest": "resetting a clone",
    "clusters.MakeClusterRequest.deletion_protection": "changing deletion protection",
    "clusters.MakeClusterRequest.importing": "an import",
    "clusters.MakeClusterRequest.is_staging": "a prepared clone",
    "clusters.MakeClusterRequest.prepare_script": "a prepared clone",
    "clusters.ResetClusterRequest.prepare_script": "a prepared clone",
}
"""The methods and fields that all PREVIOUS releases lack (cluster/versions.py). Only OLDER ones lack those above."""
_OF_FORMAT_11: Final[dict[str, str]] = {
    "clusters.MakeClusterRequest.login": "a clone's own password",
    "clusters.RenewCloneRequest": "reusing a clone",
    "rights.MakeTokenRequest.clones": "a clone token",
    "clusters.MakeSecondaryRequest": "a secondary cluster",
    "clusters.ChangeClusterRequest.s3": "access to S3",
}
"""Those that the releases BEFORE_FORMAT_11 lack. A leader that has them checks the other machines itself."""


def new_feature_in(request: Message, features: Mapping[str, str] = _OF_FORMAT_11 | _NEWEST | _NEW) -> str:
    """Name a feature of the request that older releases lack; empty if there is none."""
    name = request.DESCRIPTOR.full_name.removeprefix("sixfold.")
    given = {field.name: value for field, value in request.ListFields()}
    if given.get("cluster") == MAIN_VOLUME:  # older releases assume this
        del given["cluster"]
    if "source" in given:  # a copy keeps the defaults of its source
        given.pop("aurora_defaults", None)
    used = (name, *(f"{name}.{field}" for field in given))
    return next((feature for each, feature in features.items() if each in used), "")


async def check_supported(transport: Transport, address: str, request: Message, timeout_s: float) -> None:
    """Raise InvalidRequest if the request needs this release, and the deployment still runs an older one."""
    if not (feature := new_feature_in(request)):
        return
    question, older = GetOlderMachinesRequest(), _LEADER
    with suppress(InvalidRequest):  # it lacks this method
        reply = await service_of(question).ask(transport, address, question, GetOlderMachinesReply, timeout_s)
        if new_feature_in(request, _OF_FORMAT_11):
            older = _LEADER if (reply.version or OLDER) in BEFORE_FORMAT_11 else ""
        elif not new_feature_in(request, _NEWEST):
            older = ", ".join(reply.machine)
        elif reply.version:
            older = ", ".join(reply.previous_machine)
    if older:
        raise InvalidRequest(
            f"{feature} needs this release of Sixfold on every machine: upgrade {older} first"
        )
