"""ManageMasterUserPassword: the master password is random, and is stored in a secret that is deleted with the
cluster.
"""

import json
import secrets
import time
import uuid
from typing import Final, NamedTuple

from api.control_client import ControlClient
from api.errors import invalid_combination
from api.records import ApiRecord, Fields
from api.secrets import find_secret, new_secret
from proto import clusters_pb2 as pb

_FIELD: Final = "MasterUserSecret"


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
    if not managed or (secret and not rotate):
        return PasswordChange(password, [cluster.saved()])
    return _with_new_password(cluster, secret, user, given.get("MasterUserSecretKmsKeyId"))


def _with_new_password(
    cluster: ApiRecord, secret: ApiRecord | None, user: str, key_id: str | None
) -> PasswordChange:
    password = secrets.token_urlsafe(21)
    if not secret:
        secret = new_secret(f"rds!cluster-{uuid.uuid4()}", {"OwningService": "rds"}, cluster.cluster)
        shown = {"SecretArn": secret.fields["ARN"], "SecretStatus": "active", "KmsKeyId": key_id}
        cluster = cluster.with_fields({_FIELD: shown})
    value = json.dumps({"username": user, "password": password})
    version = {"SecretString": value, "VersionId": str(uuid.uuid4()), "LastChangedDate": time.time()}
    return PasswordChange(password, [cluster.saved(), secret.with_fields(version).saved()])
