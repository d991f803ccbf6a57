"""Authorizes every request to the control port with `is_allowed`, and audits changes and refusals."""

from functools import partial
from typing import Final

from clients.access import RIGHTS
from cluster.security.roles import (
    CHANGES,
    REPEATED,
    ROOT_KEY_PRINCIPAL,
    AccessRole,
    Action,
    Principal,
    denial_reason,
    is_allowed,
)
from control_plane.auth import clone_requests
from control_plane.auth.actions import action_of, describe_request, short_name
from control_plane.auth.audit import AuditedRequest, AuditLog
from control_plane.auth.authentication import authenticate, current_principal
from control_plane.auth.redaction import redacted
from control_plane.auth.rpc import AccessHandlers
from control_plane.machines.join_rules import token_of
from control_plane.metadata.metadata import Metadata
from control_plane.state.access_tokens import principal_of_key
from proto import rights_pb2 as pb
from runtime.clock import Clock
from runtime.rpc.admission import AdmissionPolicy
from runtime.rpc.callers import Caller, caller
from runtime.rpc.transport import Handlers, Unary
from volume.errors import InvalidRequest, MachineRemoved, NotAllowed, NotTrusted

_REFUSALS: Final = (NotAllowed, NotTrusted)
_SHUTDOWN: Final = "Control/Shutdown"
"""Its response must be sent before the port closes. Its result is stored afterwards, if etcd still runs."""


class AuthInterceptor(AdmissionPolicy):
    """The auth interceptor of the control port."""

    admits_unauthenticated = True

    def __init__(
        self, metadata: Metadata, audit: AuditLog, owners: frozenset[int] | None, clock: Clock
    ) -> None:
        """`owners` is the result of `local_owners`."""
        self._metadata = metadata
        self._audit = audit
        self._owners = owners
        self._clock = clock
        self._handlers: dict[str, Unary] = {}

    def before(self, handlers: Handlers) -> Handlers:
        """Return these handlers and those of proto/rights.proto, each wrapped in the interceptor."""
        assert not handlers.stream, "a stream would pass the guard"
        own = RIGHTS.handlers_of(self, AccessHandlers(self._metadata, self._audit, self._clock))
        self._handlers = {**handlers.unary, **own.unary}
        return Handlers({method: partial(self._handle, method) for method in self._handlers})

    def is_authenticated(self, who: Caller) -> bool:
        state, now_s = self._metadata.known, self._clock.now()
        is_invited = token_of(state, who.token.partition(".")[0], now_s) is not None
        return is_invited or authenticate(who, state, self._owners, now_s).right is not None

    def reads_request(self, who: Caller, method: str) -> bool:
        """The secret of a join token may be only in the request."""
        expects_join = any(each.expires_s > self._clock.now() for each in self._metadata.known.join_tokens)
        return self.is_authenticated(who) or (expects_join and short_name(method) == "Machines/Join")

    def may_relay(self, relay: Caller) -> bool:
        return any(each.name == relay.name and each.runs_control for each in self._metadata.known.machines)

    def reject(self, who: Caller, reason: str) -> None:
        name = f"machine {who.name}" if who.name else ""
        self._audit.refuse(AuditedRequest(Principal(name), who.host, "", "connect"), reason)

    async def act_for(self, request: pb.ActForRequest) -> pb.ActForReply:
        if request.method not in self._handlers:
            raise InvalidRequest(f"unknown method {request.method!r}")
        attempt = await self._audited_request_of(request.behalf)
        return pb.ActForReply(reply=await self._execute(attempt, request.method, request.request))

    async def note(self, request: pb.NoteRequest) -> None:
        attempt = (await self._audited_request_of(request.behalf))._replace(what=request.what)
        if request.refusal:
            self._audit.refuse(attempt, request.refusal)
        else:
            await self._audit.begin(attempt)

    async def _audited_request_of(self, behalf: pb.Behalf) -> AuditedRequest:
        if behalf.unproven:
            who = Principal("", key_id=behalf.key_id, problem="the signature is not valid")
        elif behalf.key_id:
            who = principal_of_key((await self._metadata.state()).tokens, behalf.key_id, self._clock.now())
        else:
            who = ROOT_KEY_PRINCIPAL
        return AuditedRequest(who, behalf.address, behalf.via, "")

    async def _handle(self, method: str, request: bytes) -> bytes:
        calling = caller()
        who = authenticate(calling, await self._metadata.state(), self._owners, self._clock.now())
        try:
            return await self._execute(AuditedRequest(who, calling.host, "", ""), method, request)
        except NotAllowed:
            if calling.name and not calling.token and who.right is None:
                raise MachineRemoved(who.problem) from None  # this error makes the machine stop its processes
            raise

    async def _execute(self, attempt: AuditedRequest, method: str, request: bytes) -> bytes:
        who, action = attempt.who, action_of(method, request)
        self._authorize(attempt, action, method, request)
        current_principal.set(who)
        reply = await self._call(attempt, action, method, request)
        if who.right is AccessRole.CLONE:
            return clone_requests.visible_reply(self._metadata.known, who, short_name(method), reply)
        return reply

    def _authorize(self, attempt: AuditedRequest, action: Action, method: str, request: bytes) -> None:
        name = short_name(method)
        try:
            if attempt.who.right is AccessRole.CLONE:
                clone_requests.check_request(self._metadata.known, attempt.who, name, request)
            elif not is_allowed(attempt.who, action):
                raise NotAllowed(denial_reason(attempt.who, action, name))
        except NotAllowed as error:
            # An unauthenticated client must not choose the log's text, so only its method is logged.
            what = describe_request(method, request) if attempt.who.right else name
            self._audit.refuse(attempt._replace(what=what), str(error))
            raise

    async def _call(self, attempt: AuditedRequest, action: Action, method: str, request: bytes) -> bytes:
        handler, name = self._handlers[method], short_name(method)
        if action in CHANGES:
            change = self._repeated_change if name in REPEATED else self._change
            reply = await change(attempt._replace(what=describe_request(method, request)), handler, request)
            if name not in (*REPEATED, _SHUTDOWN):
                await self._audit.store()
            return reply
        try:
            reply = await handler(request)
        except _REFUSALS as error:
            if name != "Rights/ActFor":  # the inner request has its own entry
                self._audit.refuse(attempt._replace(what=name), str(error))
            raise
        return reply if is_allowed(attempt.who, Action.USE) else redacted(name, reply)

    async def _change(self, attempt: AuditedRequest, handler: Unary, request: bytes) -> bytes:
        """Run and audit a change.

        Only an error's class is logged, because its message may quote the request.
        """
        begun = await self._audit.begin(attempt)
        try:
            reply = await handler(request)
        except Exception as error:
            self._audit.end(
                *begun, "refused" if isinstance(error, _REFUSALS) else "failed", type(error).__name__
            )
            raise
        self._audit.end(*begun, "done")
        return reply

    async def _repeated_change(self, attempt: AuditedRequest, handler: Unary, request: bytes) -> bytes:
        try:
            reply = await handler(request)
        except Exception as error:
            if isinstance(error, _REFUSALS):
                self._audit.refuse(attempt, str(error))
            elif attempt.who.right is None:
                self._audit.refuse(attempt, type(error).__name__)
            else:
                await self._audit.repeated_change(attempt, "failed", type(error).__name__)
            raise
        await self._audit.repeated_change(attempt, "done")
        return reply
