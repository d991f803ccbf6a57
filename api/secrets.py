"""The subset of Secrets Manager that database clients need.

A secret is one API record, and has one version.
"""

import asyncio
import re
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from api.arns import arn
from api.control_client import ControlClient
from api.errors import ApiError
from api.json_protocol import read_json
from api.records import ApiRecord, Fields, get_records, pick, put_records
from cluster.roles import Action
from runtime.aws_signature import SignatureScope

_PREFIX: Final = arn("secret", "", "secretsmanager")
"""A record's key is this prefix and the name. The secret's ARN also has a random suffix."""

_SUFFIX_LENGTH: Final = len("-a1b2c3")
_STAGE: Final = "AWSCURRENT"
_VALUES: Final = ("SecretString", "SecretBinary")
_DESCRIBED: Final = (
    "ARN",
    "Name",
    "Description",
    "KmsKeyId",
    "Tags",
    "CreatedDate",
    "DeletedDate",
    "OwningService",
)
_DAY_S: Final = 24 * 3600


def new_secret(name: str, fields: Fields, cluster: str = "") -> ApiRecord:
    """Build the record of a new secret. With `cluster`, the secret is deleted with that cluster."""
    own = {"Name": name, "ARN": f"{_PREFIX}{name}-{uuid.uuid4().hex[:6]}", "CreatedDate": time.time()}
    return ApiRecord(_PREFIX + name, {"VersionId": str(uuid.uuid4())} | fields | own, cluster)


async def find_secret(control: ControlClient, secret_id: str) -> ApiRecord | None:
    """Find a secret by name or ARN, with or without the suffix.

    A secret past its recovery window is removed.
    """
    name = re.sub(r"^arn:[\w-]+:secretsmanager:[\w-]*:\d*:secret:", "", secret_id)
    keys = [_PREFIX + name] if name == secret_id else [_PREFIX + name[:-_SUFFIX_LENGTH], _PREFIX + name]
    for key in keys:
        secret = (await get_records(control, key)).get(key) if key != _PREFIX else None
        if not secret or _PREFIX + name not in (key, secret.fields["ARN"]):
            continue
        if secret.fields.get("DeletionDate", float("inf")) > time.time():
            return secret
        await put_records(control, secret.removed())
    return None


async def _existing(control: ControlClient, given: Fields) -> ApiRecord:
    if secret := await find_secret(control, given["SecretId"]):
        return secret
    raise ApiError("ResourceNotFoundException", "Secrets Manager can't find the specified secret.")


def _invalid(message: str) -> ApiError:
    return ApiError("InvalidParameterException", message)


def _refuse_deleted(secret: ApiRecord) -> None:
    if "DeletedDate" in secret.fields:
        raise ApiError(
            "InvalidRequestException",
            "The secret is marked for deletion. Use RestoreSecret, or DeleteSecret with ForceDeleteWithoutRecovery.",
        )


async def _create_secret(control: ControlClient, given: Fields) -> Fields:
    if not re.fullmatch(r"[A-Za-z0-9/_+=.@-]+", given["Name"]):
        raise _invalid("A name consists of letters, digits and /_+=.@-")
    if len(pick(given, *_VALUES)) != 1:
        raise _invalid("Give either SecretString or SecretBinary.")
    if given.get("AddReplicaRegions"):
        raise _invalid("Sixfold does not replicate secrets: leave out AddReplicaRegions.")
    fields = pick(given, *_VALUES, "Description", "KmsKeyId", "Tags")
    fields["VersionId"] = given.get("ClientRequestToken") or str(uuid.uuid4())
    if secret := await find_secret(control, given["Name"]):
        _refuse_deleted(secret)
        if pick(secret.fields, *fields) != fields:  # otherwise this is a retry
            raise ApiError("ResourceExistsException", f"The secret {given['Name']} already exists.")
    else:
        secret = new_secret(given["Name"], fields)
        await put_records(control, secret.saved())
    return pick(secret.fields, "ARN", "Name", "VersionId")


async def _get_secret_value(control: ControlClient, given: Fields) -> Fields:
    secret = await _existing(control, given)
    _refuse_deleted(secret)
    version = secret.fields["VersionId"]
    if (given.get("VersionId", version), given.get("VersionStage", _STAGE)) != (version, _STAGE):
        raise ApiError("ResourceNotFoundException", f"Only the version {_STAGE} of a secret is kept.")
    value = pick(secret.fields, "ARN", "Name", "VersionId", "CreatedDate", *_VALUES)
    return value | {"VersionStages": [_STAGE]}


async def _describe_secret(control: ControlClient, given: Fields) -> Fields:
    fields = (await _existing(control, given)).fields
    return pick(fields, *_DESCRIBED) | {
        "VersionIdsToStages": {fields["VersionId"]: [_STAGE]},
        "LastChangedDate": fields.get("LastChangedDate", fields["CreatedDate"]),
        "RotationEnabled": False,
    }


async def _delete_secret(control: ControlClient, given: Fields) -> Fields:
    at_once, days = given.get("ForceDeleteWithoutRecovery"), given.get("RecoveryWindowInDays", 30)
    if not 7 <= days <= 30 or (at_once and "RecoveryWindowInDays" in given):
        raise _invalid("Give RecoveryWindowInDays from 7 to 30, or ForceDeleteWithoutRecovery.")
    secret, now_s = await _existing(control, given), time.time()
    if secret.cluster:
        raise ApiError(
            "InvalidRequestException",
            f"The cluster {secret.cluster} manages this secret. Modify the cluster with ManageMasterUserPassword=false.",
        )
    secret = secret.with_fields(
        {"DeletedDate": now_s, "DeletionDate": now_s + (0 if at_once else days * _DAY_S)}
    )
    await put_records(control, secret.removed() if at_once else secret.saved())
    return pick(secret.fields, "ARN", "Name", "DeletionDate")


async def _restore_secret(control: ControlClient, given: Fields) -> Fields:
    secret = await _existing(control, given)
    fields = pick(secret.fields, *secret.fields.keys() - {"DeletedDate", "DeletionDate"})
    await put_records(control, ApiRecord(secret.key, fields, secret.cluster, version=secret.version).saved())
    return pick(fields, "ARN", "Name")


_OPERATIONS: Final[dict[str, Callable[[ControlClient, Fields], Awaitable[Fields]]]] = {
    "CreateSecret": _create_secret,
    "GetSecretValue": _get_secret_value,
    "DescribeSecret": _describe_secret,
    "DeleteSecret": _delete_secret,
    "RestoreSecret": _restore_secret,
}


async def answer(control: ControlClient, request: Request, body: bytes, _: SignatureScope) -> Response:
    action = request.headers.get("x-amz-target", "").removeprefix("secretsmanager.")
    if action not in _OPERATIONS:
        known = ", ".join(_OPERATIONS)
        raise ApiError(
            "InvalidAction", f"Sixfold's Secrets Manager does not support {action[:64]}, only {known}."
        )
    control = await control.admit(Action.USE, f"secretsmanager:{action}")
    given = await asyncio.to_thread(read_json, "secretsmanager", action, body, "InvalidParameterException")
    return JSONResponse(await _OPERATIONS[action](control, given), media_type="application/x-amz-json-1.1")
