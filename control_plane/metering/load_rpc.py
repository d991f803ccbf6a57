"""The control plane's RPC handler for proto/load.proto: it asks a cluster's instances, and adds up their replies."""

import asyncio
from typing import Final

from clients.load import LOAD, add_reply, empty_summary, reply_of
from control_plane.metadata.metadata import Metadata
from control_plane.state.models.core import Instance
from proto import load_pb2 as pb
from runtime.rpc.transport import Transport
from volume.errors import InvalidRequest, VolumeError

_INSTANCE_S_MAX: Final = 5.0


class ClusterLoadHandlers:
    """Reports the load of a cluster. It never resumes a paused one."""

    def __init__(self, metadata: Metadata, transport: Transport) -> None:
        self._metadata = metadata
        self._transport = transport

    async def get_load(self, request: pb.GetLoadRequest) -> pb.GetLoadReply:
        state, summary = await self._metadata.state(), empty_summary(request)
        spec = state.record(request.cluster).spec
        instances = [it for it in state.instances_of(request.cluster) if request.instance in ("", it.id)]
        if not instances:
            raise InvalidRequest(f"{request.cluster} has no instance {request.instance[:80]}".strip())
        if spec.paused or spec.stopped:
            reason = f"it is {'stopped' if spec.stopped else 'paused'}; its load is shown when it runs again"
            replies = [_without_load(each, reason) for each in instances]
        else:
            replies = await asyncio.gather(*(self._ask(each, request) for each in instances))
        for each in replies:
            add_reply(summary, each)
        reply = reply_of(summary)
        for each in replies:
            reply.sessions.extend(each.sessions)
            reply.problems.extend(each.problems)
        return reply

    async def _ask(self, instance: Instance, request: pb.GetLoadRequest) -> pb.GetLoadReply:
        try:
            return await LOAD.ask(
                self._transport, instance.address, request, pb.GetLoadReply, _INSTANCE_S_MAX
            )
        except VolumeError:
            return _without_load(instance, "it is not responding, so its load is missing")


def _without_load(instance: Instance, reason: str) -> pb.GetLoadReply:
    return pb.GetLoadReply(problems=[pb.Problem(instance=instance.id, reason=reason)])
