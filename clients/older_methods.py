"""Repeats a request with its older method, if the control plane runs a release that lacks the new one.

Such a control plane has refused the request before it changed anything, so nothing happens twice.
"""

from collections.abc import Awaitable, Callable

from google.protobuf.message import Message

from clients.service import Reply, service_of
from proto import clusters_pb2, control_pb2
from volume.errors import InvalidRequest, OlderRelease
from volume.limits import TIER_DEFAULT


async def ask_any_release(ask: Callable[[Message], Awaitable[Reply]], request: Message) -> Reply:
    """Send the request with `ask`, and its older form if its method is unknown. Raises VolumeError."""
    try:
        return await ask(request)
    except InvalidRequest as error:
        # Older releases have no error type for this. Each of their messages ends with the quoted method.
        is_unknown = str(error).endswith(repr(service_of(request).method(type(request))))
        if is_unknown and request.DESCRIPTOR.file.package == "sixfold.operations":
            raise OlderRelease(
                "a stored operation needs this release of Sixfold on every machine: upgrade the control plane first"
            ) from error
        if is_unknown and isinstance(request, control_pb2.SetHistoryBudgetRequest):
            raise OlderRelease(
                "a history budget needs this release of Sixfold on every machine: upgrade them first"
            ) from error
        if not is_unknown or (older := _older_form(request)) is None:
            raise
    return await ask(older)


def _older_form(request: Message) -> Message | None:
    """Return the request of the `Control` service that has the same effect and the same reply."""
    match request:
        case clusters_pb2.MakeSnapshotAtRequest():
            return control_pb2.ForkVolumeRequest(volume=request.source, name=request.name, at=request.at)
        case clusters_pb2.AddReaderRequest():
            tier = request.tier if request.HasField("tier") else TIER_DEFAULT
            return control_pb2.AddInstanceRequest(cluster=request.cluster, az=request.az, tier=tier)
        case clusters_pb2.DropReaderRequest():
            return control_pb2.RemoveInstanceRequest(instance=request.name)
        case clusters_pb2.PutEndpointAtRequest(endpoint=it):
            endpoint = control_pb2.Endpoint(
                name=it.name, address=it.address, only=it.only, besides=it.besides, spread=it.spread
            )
            return control_pb2.SetEndpointRequest(endpoint=endpoint)
    return None
