"""Dispatches an action of Secrets Manager to its function: CreateSecret to `create_secret`."""

import asyncio
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from api.control_client import ControlClient
from api.errors import ApiError
from api.protocols.json_protocol import read_json
from api.records import despite_conflicts
from api.secretsmanager import listing, rotation, secrets, versions
from cluster.security.roles import Action
from runtime.aws.signature import SignatureScope

OPERATIONS: Final = {
    each.__name__.title().replace("_", ""): each
    for each in (
        secrets.create_secret,
        secrets.update_secret,
        secrets.delete_secret,
        secrets.restore_secret,
        secrets.tag_resource,
        secrets.untag_resource,
        secrets.get_resource_policy,
        secrets.put_resource_policy,
        secrets.delete_resource_policy,
        secrets.validate_resource_policy,
        versions.get_secret_value,
        versions.put_secret_value,
        versions.update_secret_version_stage,
        listing.describe_secret,
        listing.list_secrets,
        listing.list_secret_version_ids,
        listing.batch_get_secret_value,
        rotation.rotate_secret,
        rotation.cancel_rotate_secret,
        rotation.get_random_password,
    )
}


async def answer(control: ControlClient, request: Request, body: bytes, _: SignatureScope) -> Response:
    action = request.headers.get("x-amz-target", "").removeprefix("secretsmanager.")
    if action not in OPERATIONS:
        raise ApiError(
            "InvalidAction",
            f"Sixfold's Secrets Manager does not support {action[:64]}: docs/aws/secrets.md lists its actions.",
        )
    control = await control.admit(Action.USE, f"secretsmanager:{action}")
    given = await asyncio.to_thread(read_json, "secretsmanager", action, body, "InvalidParameterException")
    result = await despite_conflicts(partial(OPERATIONS[action], control, given))
    return JSONResponse(result, media_type="application/x-amz-json-1.1")
