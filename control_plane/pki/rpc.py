"""The RPC handlers of the PKI, including the switch of a deployment from plain connections to TLS only."""

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from clients.pki import policy_message
from control_plane.metadata.metadata import Metadata
from control_plane.pki.certificate_authority import certify, name_of, pki_of, policy_of, renewed, trusted_cas
from control_plane.state.models.pki import Pki, RegionToken
from control_plane.state.state import State
from proto import trust_pb2 as pb
from runtime.clock import Clock
from runtime.network.addresses import host_and_port
from runtime.rpc.callers import caller
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.tls_by_token import AUTHORITY_METHOD, check_token
from runtime.tls.directory import write_policy
from volume.errors import InvalidRequest, NotTrusted, VolumeError
from volume.ids import MAIN_VOLUME

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_NAMES_MAX: Final = 1000
_PROBE_S: Final = 3.0


class PkiHandlers:
    """The RPC handlers for certificates, the TLS policy and the tokens of other regions."""

    def __init__(self, metadata: Metadata, transport: SocketTransport, clock: Clock) -> None:
        self._metadata = metadata
        self._transport = transport
        self._clock = clock

    async def certify(self, request: pb.CertifyRequest) -> pb.CertifyReply:
        state, name, hosts = await self._metadata.state(), request.name, list(request.hosts)
        self._refuse_local()
        if not _NAME.fullmatch(name):
            raise InvalidRequest("the name of a certificate has up to 63 letters, digits, '-', '_' and '.'")
        if name in policy_of(state).removed:
            raise InvalidRequest(f"{name} was permanently removed from the deployment: choose another name")
        if state.machines:
            machine = next((each for each in state.machines if each.name == name), None)
            if machine is None:
                raise InvalidRequest(
                    f"no machine is named {name}: a new machine gets its certificate through `sixfold machines join`"
                )
            hosts.append(machine.host)
        reply = pb.CertifyReply(is_machine=bool(state.machines))

        def rule(state: State) -> State:
            state = state if state.machines else self._with_name(state, name)
            reply.certificate = certify(state, request.certificate_request, name, hosts, self._clock.now())
            return state

        state = await self._metadata.change(rule)
        reply.authority = trusted_cas(state)
        reply.policy.CopyFrom(policy_message(policy_of(state)))
        return reply

    def _with_name(self, state: State, name: str) -> State:
        from runtime.tls.certificates import make_ca  # a large import

        if (pki := state.pki) is None:
            authority = make_ca("cluster", self._clock.now())
            pki = Pki(authority.certificate, authority.key, accepts_plain=True)
        if len(names := {*pki.names, name}) > _NAMES_MAX:
            raise InvalidRequest(f"the deployment has reached the limit of {_NAMES_MAX} certificate names")
        return replace(state, pki=replace(pki, names=tuple(sorted(names))))

    async def revoke(self, request: pb.RevokeRequest) -> None:
        name, tls = request.name, self._transport.tls
        state = await self._metadata.state()
        if name not in pki_of(state).names:
            known = ", ".join(pki_of(state).names) or "none; `sixfold machines remove NAME` removes a machine"
            raise InvalidRequest(f"no certificate is named {name!r}. Certificates: {known}")
        if name == caller().name or (tls is not None and name == name_of(tls)):
            raise InvalidRequest(
                f"the control plane or this command uses {name}: give it another certificate first"
            )
        await self._change(lambda pki: replace(pki, revoked=tuple(sorted({*pki.revoked, name}))))

    async def secure(self, request: pb.SecureRequest) -> pb.SecureReply:
        self._refuse_local()
        state = await self._metadata.state()
        if state.pki is None or state.pki.accepts_plain:
            if lacking := await self._without_certificate(state):
                raise InvalidRequest(
                    f"nothing was changed, because these have no certificate: {'; '.join(lacking)}."
                    " Issue one with `sixfold security certificate`, then start the process with --tls"
                )
            state = await self._change(lambda pki: replace(pki, accepts_plain=False))
        names = {*pki_of(state).names, *(each.name for each in state.machines)}
        return pb.SecureReply(names=sorted(names - set(policy_of(state).removed)))

    async def _without_certificate(self, state: State) -> list[str]:
        """List the processes without a certificate.

        Nodes and instances are probed. Other processes have no port, so only their connections to this one
        reveal them.
        """
        if (tls := self._transport.tls) is None:
            return ["the control plane"]
        asked = [(str(each.id), each.address) for each in state.nodes]
        asked += [(it.id, it.address) for it in state.instances if state.spec(it.cluster).runs]
        lacking = [id for id in await asyncio.gather(*(self._probe(*each) for each in asked)) if id]
        if not caller().is_encrypted:
            return [*lacking, "this command (set SIXFOLD_TLS to a directory with a certificate)"]
        hosts = tls.plain_callers(host_and_port(caller().called)[1])
        return [*lacking, *(f"a process at {host}" for host in hosts)]

    async def _probe(self, id: str, address: str) -> str:
        """Return "" if the process has a certificate of this deployment, and otherwise its name."""
        stream = self._transport.open_stream(address, AUTHORITY_METHOD)
        try:
            with suppress(VolumeError, TimeoutError):
                async with asyncio.timeout(_PROBE_S):
                    return "" if await stream.receive() else id
            return f"{id} (or it is not responding)"
        finally:
            stream.cancel()

    async def _change(self, rule: Callable[[Pki], Pki]) -> State:
        state = await self._metadata.change(lambda state: replace(state, pki=rule(pki_of(state))))
        if tls := self._transport.tls:
            write_policy(tls.folder, policy_of(state))
        return state

    def _refuse_local(self) -> None:
        if self._metadata.known.is_loopback:
            raise InvalidRequest(
                "a deployment on loopback needs no certificates; `sixfold up --listen` creates them"
            )

    async def set_region_token(self, request: pb.SetRegionTokenRequest) -> None:
        if token := request.token.strip():
            check_token(token)

        def rule(state: State) -> State:
            regions = state.region_state(request.cluster or MAIN_VOLUME).others
            region = next((each for each in regions if each.name == request.region), None)
            if region is None:
                raise InvalidRequest(
                    f"no other region is named {request.region!r}; `sixfold regions` lists them"
                )
            others = {each.control for each in state.other_regions()} - {region.control}
            kept = [each for each in state.region_tokens if each.control in others]
            return replace(state, region_tokens=(*kept, *[RegionToken(region.control, token)] * bool(token)))

        await self._metadata.change(rule)

    async def renew(self, request: pb.RenewRequest) -> pb.RenewReply:
        if not (name := caller().name):
            raise NotTrusted("a certificate can be renewed only over a connection that presents it")
        state = await self._metadata.state()
        return pb.RenewReply(certificate=renewed(state, request.certificate, name, self._clock.now()))

    async def certify_engine(self, request: pb.CertifyEngineRequest) -> pb.RenewReply:
        state, now = await self._metadata.state(), self._clock.now()
        signed = certify(
            state, request.certificate_request, request.instance, request.hosts, now, is_engine=True
        )
        return pb.RenewReply(certificate=signed)

    async def get_policy(self, request: pb.GetPolicyRequest) -> pb.Policy:
        state = await self._metadata.state()
        pki_of(state)
        return policy_message(policy_of(state))
