"""Finds and stores secrets. A secret is one API record with all its versions (cluster/security/secret_versions.py)."""

import re
import time
import uuid
from dataclasses import replace
from typing import Final

from api.arns import arn, new_arn, region_in
from api.control_client import ControlClient
from api.current_request import REQUEST_REGION
from api.errors import ApiError
from api.records import ApiRecord, Fields, get_records, pick, put_records
from cluster.regional_names import REGIONAL_NAME
from volume.errors import InvalidRequest

_PREFIX: Final = arn("secret", "", "secretsmanager")
"""A record's key is this prefix and the name, and then a colon and the region if another region had the name first.
The secret's ARN also has a random suffix."""

_ARN_START: Final = re.compile(r"^arn:[\w-]+:secretsmanager:[\w-]*:\d*:secret:")
_SUFFIX_LENGTH: Final = len("-a1b2c3")


def invalid_parameter(message: str) -> ApiError:
    return ApiError("InvalidParameterException", message)


def invalid_request(message: str) -> ApiError:
    return ApiError("InvalidRequestException", message)


def new_secret(name: str, fields: Fields, cluster: str = "") -> ApiRecord:
    """Build the record of a secret without a value. With `cluster`, it is deleted with that cluster."""
    own_arn = new_arn("secret", f"{name}-{uuid.uuid4().hex[:6]}", "secretsmanager")
    own = {"Name": name, REGIONAL_NAME: name, "ARN": own_arn, "CreatedDate": time.time()}
    return ApiRecord(_PREFIX + name, fields | own, cluster)


async def with_free_key(control: ControlClient, secret: ApiRecord) -> ApiRecord:
    """Give a new secret another key if it has a namesake in another region."""
    namesake = (await get_records(control, secret.key)).get(secret.key)
    is_taken = namesake and not namesake.is_in(secret.region)
    return replace(secret, key=f"{secret.key}:{secret.region}") if is_taken else secret


async def find_secret(control: ControlClient, secret_id: str) -> ApiRecord | None:
    """Find a secret by name or ARN, with or without the suffix.

    A secret past its recovery window is removed.
    """
    name = _ARN_START.sub("", secret_id)
    keys = [_PREFIX + name] if name == secret_id else [_PREFIX + name[:-_SUFFIX_LENGTH], _PREFIX + name]
    region = region_in(secret_id)
    for key in keys:
        records = await get_records(control, key) if key != _PREFIX else {}
        secret = records.get(f"{key}:{region}") or records.get(key)
        if not secret or not secret.is_in(region):
            continue
        if name not in (secret.fields["Name"], _ARN_START.sub("", secret.fields["ARN"])):
            continue
        if not _is_expired(secret):
            return secret
        await put_records(control, secret.removed())
    return None


async def all_secrets(control: ControlClient) -> list[ApiRecord]:
    found = (await get_records(control, _PREFIX)).values()
    return [each for each in found if each.is_in(REQUEST_REGION.get()) and not _is_expired(each)]


def _is_expired(secret: ApiRecord) -> bool:
    return bool(secret.fields.get("DeletionDate", float("inf")) <= time.time())


async def existing_secret(control: ControlClient, given: Fields) -> ApiRecord:
    if secret := await find_secret(control, given["SecretId"]):
        return secret
    raise ApiError("ResourceNotFoundException", "Secrets Manager can't find the specified secret.")


async def live_secret(control: ControlClient, given: Fields) -> ApiRecord:
    """Return the request's secret. Raises ApiError if it is missing or marked for deletion."""
    secret = await existing_secret(control, given)
    if "DeletedDate" in secret.fields:  # Terraform looks for the first sentence
        raise invalid_request(
            "You can't perform this operation on the secret because it was marked for deletion. Use"
            " RestoreSecret, or DeleteSecret with ForceDeleteWithoutRecovery."
        )
    return secret


def check_unmanaged(secret: ApiRecord) -> None:
    if secret.cluster:
        raise invalid_request(
            f"The cluster {secret.cluster} manages this secret. Use RotateSecret, or modify the cluster with"
            " ManageMasterUserPassword=false."
        )


async def save_secret(control: ControlClient, secret: ApiRecord, fields: Fields) -> Fields:
    """Replace the secret's fields, omit those that are None, and return its ARN and name."""
    kept = {name: value for name, value in fields.items() if value is not None}
    try:
        await put_records(control, replace(secret, fields=kept).saved())
    except InvalidRequest as error:
        raise ApiError("LimitExceededException", f"The secret cannot be stored: {error}.") from None
    return pick(fields, "ARN", "Name")
