"""Dispatches an action to its function in any module below this package: CreateDBCluster to
`create_db_cluster`.
"""

import importlib
import inspect
import pkgutil
from functools import partial
from pathlib import Path
from typing import Final

from botocore import xform_name
from starlette.requests import Request
from starlette.responses import Response

from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.protocol.constraints import check_constraints
from api.rds.protocol.empty_lists import empty_lists
from api.rds.protocol.idempotency import Operation, created_earlier
from api.rds.protocol.model import CODEC
from api.rds.protocol.published import with_published_hosts
from api.rds.protocol.unsupported import check_supported, unsupported_action
from api.records import INVOCATION_ID, Fields, despite_conflicts
from cluster.security.roles import Action
from runtime import logs
from runtime.aws.signature import SignatureScope

log = logs.get_logger("api")

_ID_LENGTH_MAX: Final = 64


def _operations() -> dict[str, Operation]:
    actions = {xform_name(action): action for action in CODEC.model.operation_names}
    found = empty_lists()
    for each in pkgutil.walk_packages([str(Path(__file__).parent)], f"{__package__}."):
        module = importlib.import_module(each.name)
        for name, function in inspect.getmembers(module, inspect.iscoroutinefunction):
            if name in actions:
                found[actions[name]] = function
    return found


OPERATIONS: Final = _operations()


async def answer(control: ControlClient, request: Request, body: bytes, signed: SignatureScope) -> Response:
    action, given = CODEC.read(body)
    if action not in OPERATIONS:
        raise unsupported_action(action)
    control = await control.admit(_needed_for(action), f"rds:{action}")
    call = request.headers.get("amz-sdk-invocation-id", "")[:_ID_LENGTH_MAX]
    INVOCATION_ID.set(call)
    try:
        result = await _execute(control, action, given, call)
    except ApiError as error:
        error.status = CODEC.status_of(error)
        raise
    if _needed_for(action) is Action.OPERATE:
        log.info("action.done", action=action)
    return Response(CODEC.write(action, with_published_hosts(result)), media_type="text/xml")


def _needed_for(action: str) -> Action:
    if action.startswith("Download"):  # an engine's log may hold statements
        return Action.USE
    return Action.LOOK if action.startswith(("Describe", "List")) else Action.OPERATE


async def _execute(control: ControlClient, action: str, given: Fields, call: str) -> Fields:
    if _needed_for(action) is Action.OPERATE:
        check_supported(given)
    if given:
        check_constraints(CODEC.model.operation_model(action).input_shape, given)
    may_repeat = call and action.startswith(("Create", "Copy", "Restore"))
    if may_repeat and (made := await created_earlier(control, call, OPERATIONS)):
        return made
    return await despite_conflicts(partial(OPERATIONS[action], control, given))
