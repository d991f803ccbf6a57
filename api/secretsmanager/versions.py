"""Reads and writes the values of secrets, and moves their stages."""

import time
import uuid
from collections.abc import Collection
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError
from api.records import Fields, pick
from api.secretsmanager.store import check_unmanaged, invalid_parameter, live_secret, save_secret
from cluster.security.secret_versions import CURRENT, VALUES, versions_of, with_stage, with_version

_STAGES_MAX: Final = 20


def version_id_in(given: Fields) -> str:
    return given.get("ClientRequestToken") or str(uuid.uuid4())


def has_value(given: Fields) -> bool:
    if len(values := pick(given, *VALUES)) > 1:
        raise invalid_parameter("Give either SecretString or SecretBinary.")
    return bool(values)


def added_version(secret: Fields, id: str, given: Fields, stages: Collection[str]) -> Fields:
    """Return the secret with the request's value as a new version. A retry changes nothing."""
    value = pick(given, *VALUES)
    for each in versions_of(secret):
        if each["VersionId"] == id:
            if pick(each, *VALUES) != value:
                raise ApiError("ResourceExistsException", f"The version {id} exists with another value.")
            return secret
    return _checked(with_version(secret, id, value, stages, time.time()))


def _checked(secret: Fields) -> Fields:
    if sum(len(each["VersionStages"]) for each in versions_of(secret)) > _STAGES_MAX:
        raise ApiError("LimitExceededException", f"A secret has at most {_STAGES_MAX} staging labels.")
    return secret


def id_and_stages(version: Fields) -> Fields:
    """Describe a version. A deprecated one has no VersionStages, because the model allows no empty list."""
    return {name: version[name] for name in ("VersionId", "VersionStages") if version[name]}


def value_of(secret: Fields, id: str = "", stage: str = "") -> Fields:
    """Return the version with this ID and stage, by default the current one, as GetSecretValue does."""
    stage = stage or ("" if id else CURRENT)
    for each in versions_of(secret):
        if id in ("", each["VersionId"]) and stage in ("", *each["VersionStages"]):
            value = id_and_stages(each) | pick(each, *VALUES)
            return pick(secret, "ARN", "Name") | value | {"CreatedDate": each["VersionCreatedDate"]}
    wanted = f"VersionId: {id}" if id else f"staging label: {stage}"
    raise ApiError(
        "ResourceNotFoundException", f"Secrets Manager can't find the specified secret value for {wanted}"
    )


async def get_secret_value(control: ControlClient, given: Fields) -> Fields:
    secret = await live_secret(control, given)
    return value_of(secret.fields, given.get("VersionId", ""), given.get("VersionStage", ""))


async def put_secret_value(control: ControlClient, given: Fields) -> Fields:
    secret, id = await live_secret(control, given), version_id_in(given)
    check_unmanaged(secret)
    if not has_value(given):
        raise invalid_parameter("Give either SecretString or SecretBinary.")
    fields = added_version(secret.fields, id, given, given.get("VersionStages") or [CURRENT])
    await save_secret(control, secret, fields)
    return pick(value_of(fields, id), "ARN", "Name", "VersionId", "VersionStages")


async def update_secret_version_stage(control: ControlClient, given: Fields) -> Fields:
    secret, stage = await live_secret(control, given), given["VersionStage"]
    check_unmanaged(secret)
    source, target = given.get("RemoveFromVersionId", ""), given.get("MoveToVersionId", "")
    holder = next((it["VersionId"] for it in versions_of(secret.fields) if stage in it["VersionStages"]), "")
    if target:
        value_of(secret.fields, target)
    elif not source or stage == CURRENT:
        raise invalid_parameter(f"Give MoveToVersionId: the version that gets the label {stage}.")
    if holder not in (source, target):
        where = f"the version {holder}: give that as" if holder else "no version: leave out"
        raise invalid_parameter(f"The label {stage} is attached to {where} RemoveFromVersionId.")
    return await save_secret(control, secret, _checked(with_stage(secret.fields, stage, target, time.time())))
