"""Keeps etcd and a control plane running on three machines. rules.py plans the steps."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from cluster.routing.ports import ETCD_PORT
from control_plane.election import rules as election_rules
from control_plane.election.leadership import Leadership
from control_plane.metadata.metadata import Metadata
from control_plane.pki.certificate_authority import trusted_etcd_cas
from control_plane.state.state import State
from proto import etcd_members_pb2 as pb
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog
from runtime.rpc.callers import caller
from volume.errors import NotAllowed, VolumeBusy, VolumeError

if TYPE_CHECKING:
    from control_plane.metadata.etcd_client import EtcdClient

events = get_logger("control.council")

_FIRST_REPORTS_S: Final = 3.0
"""The initial delay: a new leader has no reports from the machines yet, and a failover may be in progress."""

_BUSY_S: Final = 0.25
_QUIET_S: Final = 2.0
_CERTIFICATE_S: Final = 30 * 365 * 86_400
"""As long as the CA's lifetime.

Only a leader could renew a certificate, and expired ones prevent an election.
"""


class EtcdMembershipController:
    """The controller of etcd's membership. It also issues the members' certificates."""

    def __init__(
        self,
        metadata: Metadata,
        leadership: Leadership,
        answering: Callable[[], Collection[str]],
        on_change: Callable[[], None],
        clock: Clock,
    ) -> None:
        """`answering` returns the reporting machines.

        `on_change` is called when their desired processes change.
        """
        self._metadata = metadata
        self._leadership = leadership
        self._answering = answering
        self._on_change = on_change
        self._clock = clock

    async def run(self) -> None:
        """Reconcile etcd's membership until cancelled."""
        errors = ErrorLog("council.waits", VolumeError, OSError, level="info")
        await self._clock.sleep(_FIRST_REPORTS_S)
        while True:
            before = (await self._metadata.state()).etcd.members
            with errors:  # etcd rejects a membership change for five seconds after the last one
                await self.reconcile()
            state = await self._metadata.state()
            if state.etcd.members != before:
                self._on_change()
            is_quiet = not state.etcd.members or election_rules.is_complete(state, self._answering())
            await self._clock.sleep(until_tick(_QUIET_S) if is_quiet else _BUSY_S)

    async def reconcile(self) -> None:
        state = await self._metadata.state()
        if self._leadership.etcd is not None:
            await self._reconcile_members(self._leadership.etcd.client)
        elif state.etcd.members:
            await self._leadership.move_to_etcd(self._metadata)
        elif election_rules.is_due(state):
            from runtime.tls import certificates  # a large import that most deployments never need here

            made = certificates.make_ca("etcd", self._clock.now())
            await self._metadata.change(election_rules.bootstrapped, made.certificate, made.key)

    async def _reconcile_members(self, etcd: "EtcdClient") -> None:
        members = await etcd.members()
        state = await self._metadata.change(lambda state: election_rules.as_in_etcd(state, members))
        # The loss of etcd's leader restarts all leases. Keep it on another machine, so that our lease can
        # expire if ours is lost.
        raft_leader_candidates = election_rules.raft_leader_candidates(
            state, members, self._answering(), self._leadership.address
        )
        if raft_leader_candidates and await etcd.is_raft_leader():
            await etcd.make_raft_leader(raft_leader_candidates[0])
        match step := election_rules.next_step(state, members, self._answering()):
            case None:
                return
            case election_rules.AddMember(machine):
                number = await etcd.add_learner(election_rules.peer_url(machine))
                await self._metadata.change(election_rules.with_etcd_member, machine, number)
            case election_rules.PromoteMember(id):
                await etcd.promote(id)
            case election_rules.RemoveMember(id):
                await etcd.remove(id)
        events.info("council.changed", step=type(step).__name__, members=len(members))

    async def take_seat(self, request: pb.GetMemberRequest) -> pb.GetMemberReply:
        state, name = await self._metadata.state(), caller().name
        if not name:
            raise NotAllowed("cannot join etcd: only a machine with its certificate may")
        if (etcd_member := state.etcd.etcd_member_of(name)) is None:
            raise VolumeBusy(f"cannot join etcd: {name} is not a member")
        others = []
        if (etcd := self._leadership.etcd) is not None:
            members = {each.url: each for each in await etcd.client.members()}
            own, has_data = members.pop(etcd_member.url, None), request.HasField("number")
            if own is not None and own.has_started and not has_data:
                # The member has forgotten its votes, so it must join as a new member.
                await etcd.client.remove(own.id)
                raise VolumeBusy(
                    f"cannot join etcd: {name} has lost its etcd data, and is being added as a new member"
                )
            if own is None or etcd_member.number not in (0, own.id):
                raise VolumeBusy(f"cannot join etcd: the member {name} is being replaced")
            others = list(members)
        reply = _certificate_reply(state, name, request.certificate_request, self._clock.now())
        reply.number, reply.url, reply.founds = etcd_member.number, etcd_member.url, not etcd
        reply.other_urls.extend(others)
        return reply


def _certificate_reply(state: State, name: str, request: str, now_s: float) -> pb.GetMemberReply:
    from runtime.tls import certificates

    machine, own_name = state.machine(name), f"{name}.etcd"
    authority = certificates.CertificateAuthority(state.etcd.authority, state.etcd.authority_key)
    hosts = own_name, machine.host
    return pb.GetMemberReply(
        name=own_name,
        address=machine.at(ETCD_PORT),
        certificate=certificates.sign(authority, request, own_name, hosts, now_s, lifetime_s=_CERTIFICATE_S),
        authority=trusted_etcd_cas(state),
    )
