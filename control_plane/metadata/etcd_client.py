"""A client of the etcd member on this machine, which forwards requests to the other members.

A control plane whose own member is down or partitioned cannot lead. Another one can, so the client needs no
list of members.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from control_plane.state.models.etcd import EtcdMember
from launcher.etcd_files import REQUEST_BYTES_MAX, LocalEtcdMember
from proto import etcd_pb2 as pb
from volume.errors import VolumeBusy

Reply = TypeVar("Reply", bound=Message)

_TIMEOUT_S: Final = 2.0
_OPTIONS: Final = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", REQUEST_BYTES_MAX),
    ("grpc.enable_http_proxy", 0),
)


class EtcdClient:
    """The gRPC client of etcd. Requests raise VolumeBusy, and a failed one may still have been applied."""

    def __init__(self, etcd_member: LocalEtcdMember) -> None:
        credentials = grpc.ssl_channel_credentials(
            etcd_member.authority.encode(), etcd_member.key.encode(), etcd_member.certificate.encode()
        )
        options = (*_OPTIONS, ("grpc.ssl_target_name_override", etcd_member.name))
        self._channel = grpc.aio.secure_channel(etcd_member.address, credentials, options)
        self._lease_channel = grpc.secure_channel(etcd_member.address, credentials, options)

    async def ask(
        self, method: str, request: Message, reply: type[Reply], timeout_s: float = _TIMEOUT_S
    ) -> Reply:
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel.unary_unary(
            f"/etcdserverpb.{method}"
        )
        try:
            return reply.FromString(await call(request.SerializeToString(), timeout=timeout_s))
        except grpc.aio.AioRpcError as error:
            raise VolumeBusy(f"ask etcd ({method}): {error.details()}") from None

    def renew(self, lease: int, timeout_s: float, on_answer: Callable[[int], None]) -> None:
        """Renew a lease, without the event loop and without waiting.

        A gRPC thread calls `on_answer` with the lease's TTL in seconds, or with 0 if it has expired. After a
        failure it is not called.
        """

        def on_done(call: "grpc.Future[bytes]") -> None:
            if not call.cancelled() and call.exception() is None:
                on_answer(pb.LeaseResponse.FromString(call.result()).ttl)

        # The method is streaming, but sends one response for one request.
        keep_alive: grpc.UnaryUnaryMultiCallable[bytes, bytes] = self._lease_channel.unary_unary(
            "/etcdserverpb.Lease/LeaseKeepAlive"
        )
        keep_alive.future(pb.LeaseId(id=lease).SerializeToString(), timeout_s).add_done_callback(on_done)

    async def watch(self, key: bytes, after: int, longest_s: float) -> None:
        """Return when the key has changed since that revision, after `longest_s`, or soon if etcd fails."""
        call: grpc.aio.StreamStreamCall[bytes, bytes] = self._channel.stream_stream(
            "/etcdserverpb.Watch/Watch"
        )(timeout=longest_s)
        request = pb.WatchRequest(create=pb.WatchRequest.Create(key=key, start_revision=after + 1))
        try:
            with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                await call.write(request.SerializeToString())
                async for answer in call:
                    reply_message = pb.WatchResponse.FromString(answer)
                    if reply_message.events or reply_message.canceled:
                        return
            await asyncio.sleep(0.05)
        finally:
            call.cancel()

    async def members(self) -> list[EtcdMember]:
        # Makes our member catch up first.
        await self.ask("KV/Range", pb.KeyRange(key=b"none"), pb.RangeResponse)
        found = await self.ask("Cluster/MemberList", pb.Empty(), pb.MemberListResponse)
        return [EtcdMember(it.id, it.peer_urls[0], not it.is_learner, bool(it.name)) for it in found.members]

    async def add_learner(self, url: str) -> int:
        request = pb.MemberAddRequest(peer_urls=[url], is_learner=True)
        return (await self.ask("Cluster/MemberAdd", request, pb.MemberAddResponse)).member.id

    async def promote(self, member: int) -> None:
        await self.ask("Cluster/MemberPromote", pb.MemberId(id=member), pb.Empty)

    async def remove(self, member: int) -> None:
        await self.ask("Cluster/MemberRemove", pb.MemberId(id=member), pb.Empty)

    async def is_raft_leader(self) -> bool:
        found = await self.ask("Maintenance/Status", pb.Empty(), pb.StatusResponse)
        return found.leader == found.header.member_id

    async def make_raft_leader(self, member: int) -> None:
        await self.ask("Maintenance/MoveLeader", pb.MemberId(id=member), pb.Empty)

    async def close(self) -> None:
        self._lease_channel.close()
        await self._channel.close()
