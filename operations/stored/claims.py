"""Holds the claim to a stored operation: sends its heartbeats, its progress and its end to the control plane."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from cluster.operations import HEARTBEAT_S, LEASE_S, Kind, OperationState
from proto import operations_pb2 as pb
from runtime.system.process_identity import identity_of
from volume.errors import InvalidRequest, NotAllowed, NotTrusted, VolumeError

_RETRY_S: Final = 0.25


class HeldClaim:
    """A claim that this process holds. `lines` and `activity` go out with each report."""

    def __init__(self, client: ControlClient, message: pb.Claim) -> None:
        self.message: Final = message
        self.lines: list[pb.Line] = []
        self.activity = ""
        self.is_cancelled = False
        self.is_lost = False
        self._client = client
        self._lines_sent = 0
        self._confirmed_s = _now_s()

    @property
    def unconfirmed_s(self) -> float:
        """The time since the last report that the leader has answered was sent."""
        return _now_s() - self._confirmed_s

    def report(self, request: pb.ReportOperationRequest, patience_s: float = LEASE_S) -> pb.Operation:
        """Send a report, and repeat it while the control plane restarts. Raises VolumeError."""
        deadline_s = _now_s() + patience_s
        while True:
            try:
                return self._send(self._client, request)
            except (InvalidRequest, NotAllowed, NotTrusted):
                raise
            except VolumeError:
                if _now_s() >= deadline_s:
                    raise
            time.sleep(_RETRY_S)

    def _send(self, client: ControlClient, request: pb.ReportOperationRequest) -> pb.Operation:
        sent_s, lines = _now_s(), list(self.lines)
        whole = pb.ReportOperationRequest(
            claim=self.message, activity=self.activity, lines=lines if len(lines) > self._lines_sent else None
        )
        whole.MergeFrom(request)
        reply = client.ask(whole, pb.Operation)
        self._confirmed_s, self._lines_sent = sent_s, len(lines)
        self.is_cancelled |= reply.state == OperationState.CANCELLING
        return reply

    @contextmanager
    def renewed(
        self, check: Callable[[], None] = lambda: None, every_s: float = HEARTBEAT_S
    ) -> Iterator[None]:
        """Send heartbeats during the block. Their thread calls `check` after each one."""
        done, checking = threading.Event(), threading.Lock()

        def beat() -> None:
            with self._client.twin() as client:
                while not self.is_lost and not done.wait(every_s):
                    try:
                        self._send(client, pb.ReportOperationRequest())
                    except (VolumeError, OSError) as error:
                        self.is_lost = isinstance(error, InvalidRequest | NotAllowed)
                    with checking:
                        if not done.is_set():
                            check()

        threading.Thread(target=beat, daemon=True).start()
        try:
            yield
        finally:
            with checking:
                done.set()


def claim_new(client: ControlClient, kind: Kind, cluster: str) -> HeldClaim:
    """Store an operation that this process runs, and that ends when it exits."""
    request = pb.ClaimOperationRequest(kind=kind, cluster=cluster, process=identity_of(os.getpid()))
    return HeldClaim(client, client.ask(request, pb.Claim, SLOW_S_MAX))


def _now_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)  # a lease also expires while the machine is suspended
