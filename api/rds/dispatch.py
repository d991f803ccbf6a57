"""Finds the function of an action: `create_db_cluster` for CreateDBCluster, in any module of this folder."""

import importlib
import inspect
import pkgutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from botocore import xform_name
from starlette.requests import Request
from starlette.responses import Response

from api.errors import ApiError
from api.plane import Plane
from api.query import QueryCodec
from api.records import Fields
from runtime import events
from runtime.aws_signature import Signed

log = events.get_logger("api")

Operation = Callable[[Plane, Fields], Awaitable[Fields]]

CODEC: Final = QueryCodec("rds")


def _operations() -> dict[str, Operation]:
    actions = {xform_name(action): action for action in CODEC.model.operation_names}
    found = {}
    for each in pkgutil.iter_modules([str(Path(__file__).parent)]):
        module = importlib.import_module(f"{__package__}.{each.name}")
        for name, function in inspect.getmembers(module, inspect.iscoroutinefunction):
            if name in actions:
                found[actions[name]] = function
    return found


OPERATIONS: Final = _operations()


async def answer(plane: Plane, request: Request, body: bytes, signed: Signed) -> Response:
    action, given = CODEC.read(body)
    if action not in OPERATIONS:
        raise ApiError(
            "UnsupportedOperation", f"Sixfold does not offer {action}: docs/aws.md lists what it offers"
        )
    try:
        result = await OPERATIONS[action](plane, given)
    except ApiError as error:
        error.status = CODEC.status_of(error)
        raise
    if not action.startswith(("Describe", "List", "Download")):
        log.info("action.done", action=action)
    return Response(CODEC.write(action, result), media_type="text/xml")
