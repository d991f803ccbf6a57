"""STS's GetCallerIdentity, with which Terraform and other tools check their access key."""

import re
from functools import cache

from starlette.requests import Request
from starlette.responses import Response

from api.arns import ACCOUNT
from api.control_client import ControlClient
from api.errors import ApiError
from api.protocols.query import QueryCodec
from api.records import Fields
from cluster.security.roles import Action, Principal
from runtime.aws.signature import SignatureScope


@cache
def _codec() -> QueryCodec:
    return QueryCodec("sts")


async def answer(control: ControlClient, request: Request, body: bytes, signed: SignatureScope) -> Response:
    action, _ = _codec().read(body)
    if action != "GetCallerIdentity":
        # The fallback could issue credentials, but every later request with them would be rejected here.
        raise ApiError(
            "InvalidAction",
            f"Sixfold does not support {action}, because it issues no temporary credentials: use the"
            " access key directly, without assuming a role",
        )
    await control.admit(Action.LOOK, f"sts:{action}")
    return Response(_codec().write(action, _identity(control.who)), media_type="text/xml")


def _identity(who: Principal) -> Fields:
    """Describe the deployment's access key as the account's root user, and an access token as an IAM user."""
    if not who.key_id:
        return {"Account": ACCOUNT, "UserId": ACCOUNT, "Arn": f"arn:aws:iam::{ACCOUNT}:root"}
    name = re.sub(r"[^\w+=,.@-]", "-", who.name, flags=re.ASCII)
    return {"Account": ACCOUNT, "UserId": who.key_id, "Arn": f"arn:aws:iam::{ACCOUNT}:user/{name}"}
