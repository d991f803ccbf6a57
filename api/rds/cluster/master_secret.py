"""ManageMasterUserPassword: the master password is random, and is stored in a secret that is deleted with the
cluster.
"""

import secrets
import time
import uuid
from dataclasses import replace
from typing import Final, NamedTuple

from api.control_client import ControlClient
from api.errors import invalid_combination
from api.records import ApiRecord, Fields
from api.secretsmanager.store import find_secret, new_secret
from cluster.security.secret_versions import PASSWORD_BYTES, with_password
from proto import clusters_pb2 as pb

_FIELD: Final = "MasterUserSecret"
_DESCRIPTION: Final = "The master user of the cluster "
_CLUSTER_TAG: Final = "aws:rds:primaryDBClusterArn"


class PasswordChange(NamedTuple):
    """A change of the master password. It goes into one request, so the secret and the cluster change
    together.
    """

    password: str | None
    """None if the password is unchanged."""
    records: list[pb.Record]
    """The cluster's record, and the secret's if that changes."""


async def secret_of(control: ControlClient, cluster: ApiRecord) -> ApiRecord | None:
    managed = cluster.fields.get(_FIELD)
    return await find_secret(control, managed["SecretArn"]) if managed else None


def for_renamed_cluster(secret: ApiRecord, name: str, cluster_arn: str) -> ApiRecord:
    """Return the secret with its cluster's new ARN, by which applications search for it."""
    tags = secret.fields.get("Tags", [])
    fields: Fields = {
        "Tags": [it | {"Value": cluster_arn} if it["Key"] == _CLUSTER_TAG else it for it in tags]
    }
    if secret.fields.get("Description", "").startswith(_DESCRIPTION):
        fields["Description"] = _DESCRIPTION + cluster_arn
    return replace(secret, cluster=name).with_fields(fields)


def password_change(cluster: ApiRecord, secret: ApiRecord | None, user: str, given: Fields) -> PasswordChange:
    """Plan the change. `cluster` is the record with the request's other changes, and `secret` the current
    managed secret.
    """
    managed = given.get("ManageMasterUserPassword", secret is not None)
    password, rotate = given.get("MasterUserPassword"), given.get("RotateMasterUserPassword")
    if managed and password:
        raise invalid_combination(
            "a managed password cannot be set: give MasterUserPassword with ManageMasterUserPassword=false"
        )
    if rotate and not managed:
        raise invalid_combination("RotateMasterUserPassword needs ManageMasterUserPassword")
    if secret and not managed:
        if not password:
            raise invalid_combination("give a MasterUserPassword in place of the managed one")
        return PasswordChange(password, [cluster.with_fields({_FIELD: None}).saved(), secret.removed()])
    key_id = given.get("MasterUserSecretKmsKeyId")
    if key_id and not managed:
        raise invalid_combination("MasterUserSecretKmsKeyId needs ManageMasterUserPassword")
    if key_id and secret and key_id != cluster.fields[_FIELD].get("KmsKeyId"):
        cluster = cluster.with_fields({_FIELD: cluster.fields[_FIELD] | {"KmsKeyId": key_id}})
        secret = secret.with_fields({"KmsKeyId": key_id})
        if not rotate:
            return PasswordChange(None, [cluster.saved(), secret.saved()])
    if not managed or (secret and not rotate):
        return PasswordChange(password, [cluster.saved()])
    return _with_new_password(cluster, secret, user, key_id)


def _with_new_password(
    cluster: ApiRecord, secret: ApiRecord | None, user: str, key_id: str | None
) -> PasswordChange:
    password = secrets.token_urlsafe(PASSWORD_BYTES)
    if not secret:
        name = f"rds!cluster-{uuid.uuid4()}"
        fields = {
            "OwningService": "rds",
            "Description": _DESCRIPTION + cluster.arn,
            "Tags": [
                {"Key": _CLUSTER_TAG, "Value": cluster.arn},
                {"Key": "aws:secretsmanager:owningService", "Value": "rds"},
            ],
        }
        secret = new_secret(name, fields | ({"KmsKeyId": key_id} if key_id else {}), cluster.cluster)
        shown = {"SecretArn": secret.fields["ARN"], "SecretStatus": "active", "KmsKeyId": key_id}
        cluster = cluster.with_fields({_FIELD: shown})
    fields = with_password(secret.fields, str(uuid.uuid4()), user, password, time.time())
    return PasswordChange(password, [cluster.saved(), replace(secret, fields=fields).saved()])
