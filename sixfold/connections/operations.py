"""Starts a stored operation for a command, shows its progress, and cancels it after Ctrl-C."""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from clients.reporting import activity, listener, remark
from cluster.errors import CommandFailed, Declined
from cluster.operations import LEASE_S, UNFINISHED, Channel, Kind, OperationState, OperationStep, unpack
from operations.comparison.text import printable
from operations.stored.claims import claim_new
from operations.stored.run import Run, ScriptRunner
from proto import operations_pb2 as pb
from sixfold.display.output import console
from sixfold.options import Deployment
from volume.errors import NotAllowed, NotTrusted, PeerUnavailable, VolumeError

_POLL_S: Final = 0.25
_CANCEL_S_MAX: Final = 15.0


@dataclass(repr=False)
class OperationCall:
    """A command's operation. If no worker can run it, the command runs the same steps itself."""

    client: ControlClient
    deployment: Deployment
    no_wait: bool = False
    run_script: ScriptRunner | None = None
    result: dict[str, Any] = field(default_factory=dict)
    """What the operation has saved, even if it has failed. With `no_wait`, the fields of --json."""

    def run(
        self,
        kind: Kind,
        cluster: str,
        arguments: Mapping[str, object],
        *,
        secrets: Mapping[str, object] = {},
        why_here: str = "",
    ) -> None:
        """`why_here` is a reason that the command already has to do the work itself."""
        request = pb.StartOperationRequest(
            kind=kind,
            cluster=cluster,
            arguments=json.dumps(arguments, sort_keys=True),
            secrets=json.dumps(secrets),
            hint_options=listener().hint_options(*self.deployment, None),
        )
        if not why_here:
            try:
                return self._in_worker(request)
            except Declined as reason:
                why_here = " ".join(str(reason).split())
        if self.no_wait:
            raise CommandFailed(f"omit --no-wait: this command must do the work itself, because {why_here}")
        claim = claim_new(self.client, kind, cluster)
        remark(f"This command does the work itself, because {why_here}.")
        run = Run(
            self.client,
            *self.deployment,
            claim,
            cluster,
            {**arguments, **secrets},
            in_command=True,
            run_script=self.run_script,
        )
        try:
            run.perform(kind)
        finally:
            self.result = run.saved

    def _in_worker(self, request: pb.StartOperationRequest) -> None:
        try:
            found = watch(self.client, self._start(request), until_begun=self.no_wait)
        except KeyboardInterrupt:
            self._cancel(request)
            raise
        self.result = unpack(found.saved)
        check_outcome(found)
        if self.no_wait:
            self.result = {"operation": found.id, "cluster": found.cluster}
            how = self.deployment.command("operations follow", found.id)
            console.out(f"Started the operation {found.id}. To follow it: {how}")

    def _start(self, request: pb.StartOperationRequest) -> pb.Operation:
        try:
            return self.client.ask(request, pb.Operation, SLOW_S_MAX)
        except NotAllowed as error:
            raise Declined("only the role admin may use a worker") from error

    def _cancel(self, request: pb.StartOperationRequest) -> None:
        """Look the operation up, because Ctrl-C may have come before the reply with its ID."""
        try:
            for each in listed(self.client):
                if (
                    (each.kind, each.cluster) == (request.kind, request.cluster)
                    and each.state in UNFINISHED
                    and each.kind != Kind.JOIN_REGION
                ):
                    cancel_and_wait(self.client, each.id)
        except VolumeError as error:
            remark(f"Warning: the operation was not cancelled: {error}. See `sixfold operations`.")


def listed(client: ControlClient) -> list[pb.Operation]:
    return list(client.ask(pb.ListOperationsRequest(), pb.ListOperationsReply).operation)


def cancel_and_wait(client: ControlClient, id: str) -> pb.Operation:
    """Return the operation once it has ended, or as it is if its worker does not respond."""
    found = client.ask(pb.CancelOperationRequest(id=id), pb.Operation)
    deadline_s = time.monotonic() + _CANCEL_S_MAX
    while found.state in UNFINISHED and time.monotonic() < deadline_s:
        found = _next_summary(client, found)
    return found


def _next_summary(client: ControlClient, last: pb.Operation) -> pb.Operation:
    time.sleep(_POLL_S)
    if found := next((each for each in listed(client) if each.id == last.id), None):
        return found
    if last.kind != Kind.TEMPORARY_CLONE:
        raise CommandFailed(f"the operation {last.id} has ended, and is no longer listed")
    last.state = OperationState.CANCELLED if last.state == OperationState.CANCELLING else OperationState.DONE
    return last


def with_details(client: ControlClient, summary: pb.Operation) -> pb.Operation | None:
    """Return None if the caller's role may not read them, or if the operation has none."""
    with suppress(NotAllowed):
        if summary.kind != Kind.TEMPORARY_CLONE:
            return client.ask(pb.GetOperationRequest(id=summary.id), pb.Operation)
    return None


def watch(
    client: ControlClient, found: pb.Operation, *, until_begun: bool = False, has_details: bool = True
) -> pb.Operation:
    """Print the operation's lines as they arrive, and return it once it has ended."""
    shown, heard_s = 0, time.monotonic()
    with activity(found.step) as show:
        while True:
            for line in found.lines[shown:]:
                if line.text:
                    listener().line(Channel(line.channel), line.text)
            shown = len(found.lines)
            if found.state not in UNFINISHED or (until_begun and found.step != OperationStep.CHECKING):
                return found
            show(printable(found.activity or found.step))
            try:
                request = pb.GetOperationRequest(id=found.id)
                found = client.ask(request, pb.Operation) if has_details else _next_summary(client, found)
                heard_s = time.monotonic()
            except PeerUnavailable as error:
                if isinstance(error, NotTrusted) or time.monotonic() - heard_s > LEASE_S:
                    raise CommandFailed(
                        f"{error}. The operation {found.id} continues when it is back"
                    ) from error
                time.sleep(_POLL_S)


def check_outcome(found: pb.Operation) -> None:
    if found.state == OperationState.CANCELLED:
        raise CommandFailed(f"the operation {found.id} was cancelled at the step {found.step!r}")
    if found.state in (OperationState.FAILED, OperationState.DECLINED):
        kind = Declined if found.state == OperationState.DECLINED else CommandFailed
        raise kind(found.error or f"the operation {found.id} has failed")
