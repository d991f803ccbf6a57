"""Creates, changes and deletes secrets, with their tags and resource policies."""

import json
import re
import time
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.guards import SECRETS_NOT_ENCRYPTED, encrypts_all
from api.rds.inventory import read_inventory
from api.rds.tags import with_tags
from api.records import Fields, pick, put_records
from api.secretsmanager.store import (
    check_unmanaged,
    existing_secret,
    find_secret,
    invalid_parameter,
    invalid_request,
    live_secret,
    new_secret,
    save_secret,
    with_free_key,
)
from api.secretsmanager.versions import added_version, has_value, version_id_in
from api.unenforced import Unenforced
from cluster.security.secret_versions import CURRENT, VALUES

_DAY_S: Final = 24 * 3600
_ATTRIBUTES: Final = ("Description", "KmsKeyId", "Type")
_DEFAULT_KEY: Final = "alias/aws/secretsmanager"


async def create_secret(control: ControlClient, given: Fields) -> Fields:
    if not re.fullmatch(r"[A-Za-z0-9/_+=.@-]+", given["Name"]):
        raise invalid_parameter("A name consists of letters, digits and /_+=.@-")
    for name in ("AddReplicaRegions", "CrossAccountPrimaryARN"):
        if given.get(name):
            raise invalid_parameter(f"Sixfold does not replicate secrets: leave out {name}.")
    await _check_key(control, given, {})
    id = version_id_in(given)
    fields = pick(given, *_ATTRIBUTES) | {"CreationToken": id}
    if given.get("Tags"):
        fields["Tags"] = _merged([], given["Tags"])
    if secret := await find_secret(control, given["Name"]):
        _check_retry(secret.fields, fields | pick(given, *VALUES))
    else:
        secret = await with_free_key(control, new_secret(given["Name"], fields))
        fields = added_version(secret.fields, id, given, [CURRENT]) if has_value(given) else secret.fields
        await save_secret(control, secret, fields)
    return pick(secret.fields, "ARN", "Name") | ({"VersionId": id} if has_value(given) else {})


async def _check_key(control: ControlClient, given: Fields, before: Fields) -> None:
    """The master key of an encrypted deployment takes the place of a KMS key."""
    is_new = given.get("KmsKeyId", "") not in ("", _DEFAULT_KEY, before.get("KmsKeyId"))
    if is_new and not encrypts_all(await read_inventory(control)):
        Unenforced(given, before, error=invalid_parameter).refuse("KmsKeyId", SECRETS_NOT_ENCRYPTED)


def _check_retry(secret: Fields, wanted: Fields) -> None:
    """Raise ApiError unless the same request has created the secret."""
    if "DeletedDate" in secret:
        raise invalid_request(
            "A secret with this name is marked for deletion. Use RestoreSecret, or DeleteSecret with"
            " ForceDeleteWithoutRecovery."
        )
    if pick({"CreationToken": secret.get("VersionId")} | secret, *wanted) != wanted:
        raise ApiError("ResourceExistsException", f"The secret {secret['Name']} already exists.")


async def update_secret(control: ControlClient, given: Fields) -> Fields:
    secret, id = await live_secret(control, given), version_id_in(given)
    await _check_key(control, given, fields := secret.fields)
    if has_value(given):
        check_unmanaged(secret)
        fields = added_version(fields, id, given, [CURRENT])
    changes = {name: value or None for name, value in pick(given, *_ATTRIBUTES).items()}
    answer = await save_secret(control, secret, fields | changes | {"LastChangedDate": time.time()})
    return answer | ({"VersionId": id} if has_value(given) else {})


async def delete_secret(control: ControlClient, given: Fields) -> Fields:
    at_once, days = given.get("ForceDeleteWithoutRecovery"), given.get("RecoveryWindowInDays", 30)
    if not 7 <= days <= 30 or (at_once and "RecoveryWindowInDays" in given):
        raise invalid_parameter("Give RecoveryWindowInDays from 7 to 30, or ForceDeleteWithoutRecovery.")
    if at_once and not await find_secret(control, given["SecretId"]):  # as in AWS, so that a retry succeeds
        return {
            "ARN" if given["SecretId"].startswith("arn:") else "Name": given["SecretId"],
            "DeletionDate": time.time(),
        }
    secret, now_s = await existing_secret(control, given), time.time()
    check_unmanaged(secret)
    secret = secret.with_fields(
        {"DeletedDate": now_s, "DeletionDate": now_s + (0 if at_once else days * _DAY_S)}
    )
    await put_records(control, secret.removed() if at_once else secret.saved())
    return pick(secret.fields, "ARN", "Name", "DeletionDate")


async def restore_secret(control: ControlClient, given: Fields) -> Fields:
    secret = await existing_secret(control, given)
    return await save_secret(control, secret, secret.fields | {"DeletedDate": None, "DeletionDate": None})


async def tag_resource(control: ControlClient, given: Fields) -> Fields:
    secret = await live_secret(control, given)
    tags = _merged(secret.fields.get("Tags", []), given["Tags"])
    await save_secret(control, secret, secret.fields | {"Tags": tags})
    return {}


async def untag_resource(control: ControlClient, given: Fields) -> Fields:
    secret = await live_secret(control, given)
    tags = [each for each in secret.fields.get("Tags", []) if each.get("Key") not in given["TagKeys"]]
    await save_secret(control, secret, secret.fields | {"Tags": tags})
    return {}


def _merged(before: list[Fields], added: list[Fields]) -> list[Fields]:
    try:
        return with_tags(before, added)
    except ApiError as error:
        raise invalid_parameter(error.message) from None


async def get_resource_policy(control: ControlClient, given: Fields) -> Fields:
    fields = (await live_secret(control, given)).fields
    return pick(fields, "ARN", "Name", "ResourcePolicy", "PolicyName")


async def put_resource_policy(control: ControlClient, given: Fields) -> Fields:
    """Only store the policy, because an access key's role decides what it may do. So it cannot deny anything."""
    secret = await live_secret(control, given)
    if any(map(_is_public, _statements(given["ResourcePolicy"]))) and given.get("BlockPublicPolicy"):
        raise ApiError("PublicPolicyException", "The policy allows every principal, without a condition.")
    denies = any(each.get("Effect") == "Deny" for each in _statements(given["ResourcePolicy"]))
    if denies and given["ResourcePolicy"] != secret.fields.get("ResourcePolicy"):
        why = "it denies nothing, because every access key with the role operator can read every secret"
        Unenforced(secret.fields, error=invalid_parameter).refuse("ResourcePolicy", why)
    policy = {"ResourcePolicy": given["ResourcePolicy"], "PolicyName": given.get("PolicyName")}
    return await save_secret(control, secret, secret.fields | policy) | pick(given, "PolicyName")


async def delete_resource_policy(control: ControlClient, given: Fields) -> Fields:
    secret = await live_secret(control, given)
    return await save_secret(control, secret, secret.fields | {"ResourcePolicy": None, "PolicyName": None})


async def validate_resource_policy(control: ControlClient, given: Fields) -> Fields:
    if "SecretId" in given:
        await live_secret(control, given)
    error = {"CheckName": "BLOCK_PUBLIC_POLICY", "ErrorMessage": "The policy allows every principal."}
    errors = [error] if any(map(_is_public, _statements(given["ResourcePolicy"]))) else []
    return {"PolicyValidationPassed": not errors, "ValidationErrors": errors}


def _statements(policy: str) -> list[Fields]:
    try:
        found = json.loads(policy)["Statement"]
    except (ValueError, KeyError, TypeError, RecursionError):
        found = None
    statements = found if isinstance(found, list) else [found]
    if not all(isinstance(each, dict) for each in statements):
        raise ApiError("MalformedPolicyDocumentException", "A policy is a JSON object with a Statement.")
    return statements


def _is_public(statement: Fields) -> bool:
    is_for_all = statement.get("Principal") in ("*", {"AWS": "*"}, {"AWS": ["*"]})
    return is_for_all and statement.get("Effect") == "Allow" and not statement.get("Condition")
