"""A synchronous client of the control plane. While the control plane is down, it can ask instances for their status."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple, Self, TypeVar

from google.protobuf.message import Message

from clients.backup import BACKUP
from clients.capacity import CAPACITIES
from clients.clusters import CLUSTERS
from clients.control import CONTROL, Routes, endpoints_after
from clients.instance import INSTANCE
from clients.machines import MACHINES
from clients.meter import METER
from clients.regions import REGIONS, region_state_from
from clients.restores import RESTORES
from clients.service import Reply, Service
from cluster.endpoint import Endpoint
from cluster.engine import EngineName
from cluster.processes import DesiredState
from cluster.regions import RegionState
from control_plane.state.model import Instance, InstanceReport, WriterTerm
from proto import control_pb2 as pb
from proto import instance_pb2, machines_pb2, regions_pb2
from proto.archive_pb2 import ObjectAccess, SetBackupReply, SetBackupRequest
from proto.capacity_pb2 import Capacity, CapacityReply, SetCapacityRequest, WakeRequest
from proto.clusters_pb2 import (
    ChangeClusterRequest,
    ChangeReply,
    Cluster,
    DescribeReply,
    DescribeRequest,
    DropEndpointRequest,
    Event,
    GetEventsReply,
    GetEventsRequest,
    MakeClusterReply,
    MakeClusterRequest,
    PutEndpointRequest,
)
from proto.meter_pb2 import GetUsageReply, GetUsageRequest
from proto.restore_pb2 import RestoreReply, RestoreRequest
from proto.status_pb2 import ClusterStatus
from runtime.deployment import ID_METHOD, wrong_deployment
from runtime.objects.access import ObjectStoreAccess
from runtime.rpc.transport import Transport
from sixfold.errors import OlderCluster
from volume.errors import DeadlineExceeded, InvalidRequest, NotTrusted, PeerUnavailable, VolumeError
from volume.ids import MAIN_VOLUME

T = TypeVar("T")

QUICK_S_MAX: Final = 2.0
CHANGE_S_MAX: Final = 5.0
SCRUB_S_MAX: Final = 8.0
"""The control plane waits up to 5 s for a storage node."""

SLOW_S_MAX: Final = 40.0
"""The slowest calls stop processes, search for a restore point, or wait for a writer's final checkpoint or an
unreachable machine.
"""

CHECK_TABLES_S_MAX: Final = 600.0
"""MySQL reads the definition of every column."""

LONG_POLL_S_MAX: Final = 0.5
AWAY_S: Final = 0.1

_RESTART: Final = (
    "the deployment still runs an older release of Sixfold: restart it with `sixfold down` and `sixfold up`"
)


class ControlTarget(NamedTuple):
    """A control plane's address, and the credentials with which to call it."""

    address: str
    """One address, several, or a file that lists them."""
    tls: Path | None = None
    """A directory with a client certificate."""
    token: str = ""
    silence: str = "the control plane is not responding (start it with `sixfold up`)"
    """The error message if it does not respond."""
    deployment: str = ""
    """The deployment ID of a data directory on loopback."""
    must_confirm: bool = False
    """Whether to verify the deployment ID first. It is set when none of that directory's control planes runs,
    so that one of an older release, which checks no ID, is not used.
    """


class ControlClient:
    """A connection to the control plane. Every call has a deadline, and raises VolumeError with a message for
    the user.
    """

    def __init__(self, where: ControlTarget | str) -> None:
        self._where = ControlTarget(where) if isinstance(where, str) else where
        self._address = self._where.address
        self._runner = asyncio.Runner()
        self._transport: Transport | None = None
        self._left_s = 0.0
        """When the event loop stopped, by the monotonic clock."""
        self._version = 0
        """The last known version of the directory of endpoints and instances."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._transport is not None:
            self._runner.run(self._transport.close())
        self._runner.close()

    def status(self, cluster: str = MAIN_VOLUME) -> ClusterStatus:
        """Return the cluster's status. Also raises OlderCluster."""
        timeout_s = (
            CHANGE_S_MAX if self._where.tls or self._where.token else QUICK_S_MAX
        )  # the leader may change
        reply = self._call(pb.StatusRequest(cluster=cluster), pb.StatusReply, timeout_s)
        if not reply.HasField("status"):
            raise OlderCluster(_RESTART)
        return reply.status

    def set_wanted(self, target: str, wanted: DesiredState) -> list[str]:
        """Set the desired state of a process or a zone (start, freeze, resume or kill), and return the
        affected processes.
        """
        return list(self._call(pb.SetWantedRequest(target=target, wanted=wanted), pb.SetWantedReply).process)

    def add_node(self, node: str, az: str, address: str) -> pb.AddNodeReply:
        """Register a storage node. On several machines, an empty name and address make the control plane
        start one.
        """
        return self._call(pb.AddNodeRequest(node=node, az=az, address=address), pb.AddNodeReply)

    def make_join_token(self) -> str:
        request, reply = machines_pb2.MakeJoinTokenRequest(), machines_pb2.MakeJoinTokenReply
        return self._run(lambda it: MACHINES.ask(it, self._address, request, reply, CHANGE_S_MAX)).token

    def meet(self) -> None:
        """Verify that the peer belongs to the join token's deployment, without sending the token's secret."""
        from runtime.rpc.tls_by_token import TlsByToken

        self._run(lambda _: TlsByToken(self._where.token).client_context(self._address))

    def join(self, request: machines_pb2.JoinRequest) -> machines_pb2.JoinReply:
        return self._run(
            lambda it: MACHINES.ask(it, self._address, request, machines_pb2.JoinReply, SLOW_S_MAX)
        )

    def leave(self, request: machines_pb2.LeaveRequest) -> machines_pb2.LeaveReply:
        reply = machines_pb2.LeaveReply
        return self._run(lambda it: MACHINES.ask(it, self._address, request, reply, SLOW_S_MAX))

    def add_instance(self, instance: Instance) -> None:
        request = pb.AddInstanceRequest(
            instance=instance.id,
            az=instance.az,
            address=instance.address,
            sql=instance.sql,
            tier=instance.tier,
            cluster=instance.cluster,
        )
        self._call(request, pb.AddInstanceReply)

    def start_instance(self, cluster: str, az: str | None, tier: int) -> pb.AddInstanceReply:
        """Add an instance. A paused cluster resumes first, which may take a while."""
        self.status()  # raises if the control plane is too old for this
        return self._call(
            pb.AddInstanceRequest(cluster=cluster, az=az or "", tier=tier), pb.AddInstanceReply, SLOW_S_MAX
        )

    def create_cluster(
        self, source: str, name: str, time_us: int, ttl_s: int = 0, capacity: Capacity | None = None
    ) -> pb.CreateClusterReply | MakeClusterReply:
        self.status()  # raises if the control plane is too old for this
        at = pb.Moment(time_us=time_us)
        if ttl_s or capacity:
            return self._make(
                MakeClusterRequest(name=name, source=source, at=at, ttl_s=ttl_s, capacity=capacity)
            )
        fork = pb.ForkVolumeRequest(volume=source, name=name, at=at)
        return self._call(pb.CreateClusterRequest(fork=fork), pb.CreateClusterReply, SLOW_S_MAX)

    def _make(self, request: MakeClusterRequest) -> MakeClusterReply:
        request.with_writer = True
        return self._run(lambda it: CLUSTERS.ask(it, self._address, request, MakeClusterReply, SLOW_S_MAX))

    def describe(self) -> Sequence[Cluster]:
        return self.ask(CLUSTERS, DescribeRequest(), DescribeReply).cluster

    def change_capacity(self, request: SetCapacityRequest | WakeRequest) -> None:
        self._run(lambda it: CAPACITIES.ask(it, self._address, request, CapacityReply, SLOW_S_MAX))

    def events(self) -> Sequence[Event]:
        return self._run(lambda it: CLUSTERS.ask(it, self._address, GetEventsRequest(), GetEventsReply)).event

    def change_cluster(
        self, request: ChangeClusterRequest | PutEndpointRequest | DropEndpointRequest
    ) -> None:
        self._run(lambda it: CLUSTERS.ask(it, self._address, request, ChangeReply, SLOW_S_MAX))

    def create_empty_cluster(
        self, name: str, engine: EngineName, capacity: Capacity | None = None
    ) -> pb.CreateClusterReply | MakeClusterReply:
        if not self.status().engine:
            raise OlderCluster(_RESTART)
        if capacity:
            return self._make(MakeClusterRequest(name=name, engine=engine, capacity=capacity))
        request = pb.CreateClusterRequest(fork=pb.ForkVolumeRequest(name=name), engine=engine)
        return self._call(request, pb.CreateClusterReply, SLOW_S_MAX)

    def restore(self, access: ObjectStoreAccess, name: str, time_us: int | None, snapshot: str) -> None:
        keys = ObjectAccess(url=access.url, keys=access.keys)
        request = RestoreRequest(access=keys, name=name, time_us=time_us, snapshot=snapshot)
        self._run(lambda transport: RESTORES.ask(transport, self._address, request, RestoreReply, SLOW_S_MAX))

    def remove_instance(self, id: str) -> None:
        self._call(pb.RemoveInstanceRequest(instance=id), pb.RemoveInstanceReply, SLOW_S_MAX)

    def fork(self, source: str, name: str, time_us: int) -> int:
        """Fork the source volume as of `time_us`, where 0 means now.

        Returns the time of the source's last commit that the new volume contains.
        """
        request = pb.ForkVolumeRequest(volume=source, name=name, at=pb.Moment(time_us=time_us))
        return self._call(request, pb.ForkVolumeReply, SLOW_S_MAX).landed.time_us

    def find_point(self, source: str, time_us: int) -> int:
        """Return the restore point: the time of the last commit that a fork would contain."""
        request = pb.FindPointRequest(volume=source, at=pb.Moment(time_us=time_us))
        return self._call(request, pb.FindPointReply, SLOW_S_MAX).landed.time_us

    def clusters(self) -> Sequence[pb.ClusterFacts]:
        """All volumes, with the instances that use them."""
        return self._call(pb.GetClustersRequest(), pb.GetClustersReply, QUICK_S_MAX).cluster

    def set_window(self, cluster: str, window_s: int) -> None:
        """Change the cluster's retention window."""
        self._call(pb.SetWindowRequest(volume=cluster, window_s=window_s), pb.SetWindowReply)

    def delete_cluster(self, name: str) -> None:
        self._call(pb.DeleteClusterRequest(name=name), pb.DeleteClusterReply, SLOW_S_MAX)

    def backtrack(self, cluster: str, time_us: int) -> pb.BacktrackReply:
        request = pb.BacktrackRequest(cluster=cluster, time_us=time_us)
        return self._call(request, pb.BacktrackReply, SLOW_S_MAX)

    def fail_over(self, to: str, cluster: str = MAIN_VOLUME) -> tuple[str, int]:
        """Returns the new writer and its term."""
        reply = self._call(pb.FailoverRequest(to=to, cluster=cluster), pb.FailoverReply, SLOW_S_MAX)
        return reply.writer, reply.term

    def writers(self, cluster: str = MAIN_VOLUME) -> list[WriterTerm]:
        """Return all writer terms of the cluster, newest first."""
        reply = self._call(pb.GetWritersRequest(cluster=cluster), pb.GetWritersReply, QUICK_S_MAX)
        return [
            WriterTerm(each.term, each.instance, each.reason, each.lost_at_s, each.served_at_s or None)
            for each in reply.writer
        ]

    def endpoints(self) -> Routes:
        """Return the current routes: the endpoints, and the instances of all clusters."""
        return self._run(lambda transport: endpoints_after(transport, self._address, 0, wait_s=0.0))

    def wait_for_change(self) -> None:
        """Return when an instance starts or stops serving clients, or after NEWS_S_MAX. The first call returns at once."""
        try:
            self._version = self._run(
                lambda transport: endpoints_after(
                    transport, self._address, self._version, wait_s=LONG_POLL_S_MAX
                )
            ).version
        except VolumeError:
            time.sleep(AWAY_S)  # the control plane may be restarting

    def set_endpoint(self, endpoint: Endpoint) -> None:
        message = pb.Endpoint(
            name=endpoint.name,
            address=endpoint.address,
            only=endpoint.only,
            besides=endpoint.besides,
            spread=endpoint.spread,
        )
        self._call(pb.SetEndpointRequest(endpoint=message), pb.SetEndpointReply)

    def remove_endpoint(self, name: str) -> None:
        self._call(pb.SetEndpointRequest(endpoint=pb.Endpoint(name=name), remove=True), pb.SetEndpointReply)

    def drain(self, node: str, *, undo: bool = False) -> int:
        """Begin or undo a drain. Returns how many segments are on the node."""
        return self._call(pb.DrainRequest(node=node, undo=undo), pb.DrainReply).segments

    def remove_node(self, node: str) -> None:
        self._call(pb.RemoveNodeRequest(node=node), pb.RemoveNodeReply, SLOW_S_MAX)

    def scrub(self, nodes: Sequence[str], *, start: bool) -> dict[str, pb.NodeScrub]:
        """Return each node's scrub progress or error. An empty `nodes` means all nodes."""
        reply = self._call(pb.ScrubRequest(start=start, node=nodes), pb.ScrubReply, SCRUB_S_MAX)
        if not reply.node:
            self.status()  # raises if the reason is an older control plane
        return dict(reply.node)

    def accept_loss(self, cluster: str, group: int) -> None:
        self._call(pb.AcceptLossRequest(volume=cluster, group=group), pb.AcceptLossReply)

    def set_backup(self, request: SetBackupRequest) -> None:
        self._run(lambda transport: BACKUP.ask(transport, self._address, request, SetBackupReply, SLOW_S_MAX))

    def usage(self, month: str) -> GetUsageReply:
        """Return the usage in a month. An empty `month` means the current one."""
        request = GetUsageRequest(month=month)
        return self._run(lambda it: METER.ask(it, self._address, request, GetUsageReply, SLOW_S_MAX))

    def ask_region(self, request: Message) -> RegionState:
        """Send a request of proto/regions.proto, and return the region state."""
        reply, address = regions_pb2.Standing, self._address
        return region_state_from(
            self._run(lambda it: REGIONS.ask(it, address, request, reply, 2 * SLOW_S_MAX))
        )

    def ask(self, service: Service, request: Message, reply: type[Reply]) -> Reply:
        return self._run(lambda it: service.ask(it, self._address, request, reply, CHANGE_S_MAX))

    def shutdown(self) -> None:
        self._call(pb.ShutdownRequest(), pb.ShutdownReply, SLOW_S_MAX)

    def instance_status(self, address: str, timeout_s: float) -> InstanceReport | None:
        """The status of an instance; None if it does not answer."""
        request = instance_pb2.StatusRequest()
        try:
            return self._run_with_transport(
                lambda transport: INSTANCE.ask(transport, address, request, InstanceReport, timeout_s)
            )
        except VolumeError:
            return None

    def incompatible_tables(self, address: str) -> Sequence[str]:
        """Ask a MySQL writer which tables a multi-writer cluster could not modify, and why."""
        request, reply = instance_pb2.CheckTablesRequest(), instance_pb2.CheckTablesReply
        return self._run(lambda it: INSTANCE.ask(it, address, request, reply, CHECK_TABLES_S_MAX)).problem

    def _call(self, request: Message, reply: type[Reply], timeout_s: float = CHANGE_S_MAX) -> Reply:
        return self._run(lambda transport: CONTROL.ask(transport, self._address, request, reply, timeout_s))

    def _run(self, ask: Callable[[Transport], Awaitable[T]]) -> T:
        if self._where.must_confirm:
            self._run_with_transport(self._confirm_deployment)
        return self._run_with_transport(ask)

    async def _confirm_deployment(self, transport: Transport) -> None:
        try:
            answer = await transport.call(self._address, ID_METHOD, b"", timeout_s=QUICK_S_MAX)
        except InvalidRequest:
            answer = b""  # an older release
        if answer != self._where.deployment.encode():
            raise wrong_deployment(self._address)

    def _run_with_transport(self, ask: Callable[[Transport], Awaitable[T]]) -> T:
        # The transport is slow to import. `sixfold --help` does not need it, and `sixfold up` starts
        # processes meanwhile.
        from runtime.rpc.socket_stream import PING_S
        from runtime.rpc.socket_transport import SocketTransport
        from runtime.tls.directory import Tls

        async def run() -> T:
            if self._transport is not None and time.monotonic() - self._left_s > PING_S:
                # The event loop has not answered pings since then, so the other end may have closed the connection.
                await self._transport.close()
                self._transport = None
            tls, token = self._where.tls, self._where.token
            self._transport = self._transport or SocketTransport(
                Tls.load(tls) if tls else None, token, deployment=self._where.deployment
            )
            try:
                return await ask(self._transport)
            finally:
                self._left_s = time.monotonic()

        try:
            return self._runner.run(run())
        except NotTrusted:
            raise
        except (PeerUnavailable, DeadlineExceeded) as error:
            raise PeerUnavailable(self._where.silence) from error
