"""One process's run of a stored operation. Its steps can be repeated, so it continues at the stored one."""

import random
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from clients.deployment.control_client import ControlClient
from clients.reporting import notice
from cluster.errors import REPORTED_ERRORS, CommandFailed, Declined, Interrupted
from cluster.operations import ATTEMPTS_MAX, LEASE_S, Kind, OperationState, OperationStep, pack
from operations.stored.claims import HeldClaim
from proto.operations_pb2 import ReportOperationRequest
from runtime.installation import module_name
from volume.errors import NotTrusted, PeerUnavailable, QuorumLost, VolumeBusy, VolumeError

_STEPS: Final = {
    Kind.IMPORT: ("importing.first_copy", "import_database"),
    Kind.CUT_OVER: ("importing.cut_over", "cut_over"),
    Kind.ABANDON: ("importing.ending", "abandon"),
    Kind.DELETE: ("importing.ending", "delete"),
    Kind.CLONE: ("clusters.prepared_clones", "clone"),
    Kind.RESET: ("clusters.prepared_clones", "reset"),
    Kind.JOIN_REGION: ("regions", "join"),
    Kind.WHEN: ("history.queries", "when"),
    Kind.DIFF: ("history.queries", "diff"),
    Kind.UNDO: ("history.console_undo", "undo"),
}
"""The module and the function of each kind. They are loaded on demand, because the drivers are slow to import."""

_TEMPORARY: Final = (Interrupted, PeerUnavailable, QuorumLost, VolumeBusy)
_ERROR_LENGTH_MAX: Final = 6000

ScriptRunner = Callable[[str, str], bool]
"""Takes a cluster and a script, and returns whether the script has succeeded."""


@dataclass(repr=False)
class Run:
    """What the steps of an operation work with."""

    client: ControlClient
    dir: Path
    control: str | None
    claim: HeldClaim
    cluster: str
    arguments: dict[str, Any]
    """They include the secrets, unless the leader that had those has exited."""
    in_command: bool
    run_script: ScriptRunner | None = None
    """A command runs scripts with the engine's client program."""
    saved: dict[str, Any] = field(default_factory=dict)
    """What a later attempt needs, and finally the result. It is stored with each step."""
    step: OperationStep = OperationStep.CHECKING
    _is_interrupted: bool = False

    @property
    def has_begun(self) -> bool:
        return self.step is not OperationStep.CHECKING

    def advance(self, step: OperationStep, **saved: object) -> None:
        """Store the step before it begins. Raises if the operation was cancelled, or has another worker."""
        reply = self.claim.report(ReportOperationRequest(step=step, saved=self._packed(self.saved | saved)))
        if self.claim.is_cancelled:
            raise CommandFailed("the operation was cancelled")
        if reply.step != step:
            raise Interrupted("an earlier request has taken effect meanwhile")
        self.step, self.saved = step, self.saved | saved

    def _packed(self, saved: dict[str, Any]) -> bytes:
        return b"" if self.in_command else pack(saved)

    def perform(self, kind: Kind, check: Callable[[], None] = lambda: None) -> None:
        """Do the work, store how it has ended, and raise its error. `check` is called with each heartbeat."""

        def on_heartbeat() -> None:
            check()
            if (self.claim.is_cancelled or self.claim.is_lost) and not self._is_interrupted:
                self._is_interrupted = True
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

        try:
            with self.claim.renewed(on_heartbeat):
                module, function = _STEPS[kind]
                self._repeat(getattr(import_module(module_name(f"operations.{module}")), function))
        except BaseException as error:
            self._end(*self._outcome_of(error))
            raise
        self._end(OperationState.DONE, "")

    def _repeat(self, steps: Callable[["Run"], None]) -> None:
        for attempt in range(1, ATTEMPTS_MAX + 1):
            self.step = OperationStep(self.claim.report(ReportOperationRequest()).step)
            try:
                return steps(self)
            except _TEMPORARY as error:
                if attempt == ATTEMPTS_MAX or isinstance(error, NotTrusted):
                    raise
                notice(f"{' '.join(str(error).split()).rstrip('.')}. Trying again.")
            time.sleep(min(2**attempt, 30) * random.uniform(0.25, 0.5))

    def _outcome_of(self, error: BaseException) -> tuple[OperationState, str]:
        if self.claim.is_cancelled or isinstance(error, KeyboardInterrupt):
            return OperationState.CANCELLED, ""
        if isinstance(error, REPORTED_ERRORS):
            return OperationState.DECLINED if isinstance(error, Declined) else OperationState.FAILED, str(
                error
            )
        return OperationState.FAILED, f"internal error ({type(error).__name__}): see `sixfold logs control`"

    def _end(self, outcome: OperationState, error: str) -> None:
        text = error[:_ERROR_LENGTH_MAX].encode(errors="replace").decode()
        request = ReportOperationRequest(state=outcome, error=text, saved=self._packed(self.saved))
        with suppress(VolumeError):  # the control plane then notices that this process has exited
            self.claim.report(request, 0 if self.in_command else LEASE_S)
