"""The data of the console's load page."""

import math
import time
from typing import Any, Final

from api.console.identity import find_cluster
from api.control_client import ControlClient
from api.errors import invalid
from clients.as_json import json_object
from cluster.load import KEEP_S
from proto import load_pb2 as pb

_STEP_S_MIN: Final = 5
_STEPS_MAX: Final = 180
_SPAN_S_MIN: Final = 60
_ASK_S_MAX: Final = 7.0


async def load(control: ControlClient, *, cluster: str, span_s: int, instance: str = "") -> dict[str, Any]:
    """Return the load of the last `span_s` seconds, or since the cluster's creation, and the current sessions."""
    if not _SPAN_S_MIN <= span_s <= KEEP_S:
        raise invalid("Choose a time range from one minute to 24 hours.")
    # The latest second has no sample yet. Steps that stay in place keep the chart from flickering.
    until_s = time.time() - 1
    until_s -= until_s % _STEP_S_MIN
    age_s = until_s - find_cluster(await control.describe(_ASK_S_MAX), cluster).created_s
    span_s = min(span_s, max(_SPAN_S_MIN, math.ceil(age_s / _STEP_S_MIN) * _STEP_S_MIN))
    request = pb.GetLoadRequest(
        cluster=cluster,
        instance=instance,
        since_s=until_s - span_s,
        until_s=until_s,
        steps=min(span_s // _STEP_S_MIN, _STEPS_MAX),
        sessions=True,
    )
    reply = await control.ask(request, pb.GetLoadReply, _ASK_S_MAX)
    found = json_object(reply)
    for wait in found["waits"]:
        wait["series"] = [round(each, 3) for each in wait["series"]]
    return found | {"steps": request.steps}
