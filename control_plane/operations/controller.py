"""Keeps one worker on each running operation, and ends the operations whose command has exited.

A worker is replaced only when it is known to have exited, or when its lease has expired (cluster/operations.py).
"""

import secrets
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from cluster.operations import (
    ATTEMPTS_MAX,
    COMMAND_SILENCE_S_MAX,
    OF_CONSOLE,
    TAKEOVER_S,
    UNCHANGED_DATABASES,
    Kind,
    OperationState,
    OperationStep,
    unchanged_text,
    unpack,
)
from control_plane.clusters.deletion_rules import begin_deletion
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.operations.workers import Workers, kill_worker
from control_plane.state.clusters import operations
from control_plane.state.event_log import with_warning
from control_plane.state.models.operations import Lines, Operation
from control_plane.state.state import State
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, Signal, run_loop
from runtime.system.process_identity import identity_of, is_alive
from volume.errors import InvalidRequest, VolumeError

events = get_logger("control.operations")

_POLL_S: Final = 0.5


def new_id() -> str:
    return secrets.token_hex(5)


def new_secret() -> str:
    return secrets.token_hex(16)


@dataclass(slots=True, repr=False)
class Unstored:
    """What only the leader's memory has about an operation."""

    heard_s: float
    secrets: str = ""
    activity: str = ""
    lines: Lines = ()
    """With the output of a script."""
    answer: bytes = b""
    error: str = ""
    """The outcome of a query."""


class OperationController:
    """The controller of all stored operations. It sleeps while none runs."""

    def __init__(self, metadata: Metadata, machines: MachineRegistry, workers: Workers, clock: Clock) -> None:
        self.workers: Final = workers
        self.changed: Final = Signal()
        self._metadata = metadata
        self._machines = machines
        self._clock = clock
        self._unstored: dict[str, Unstored] = {}
        self._wakeup = Signal()

    @property
    def is_stopping(self) -> bool:
        return self._machines.is_stopping

    def wake(self) -> None:
        self._wakeup.set()

    def unstored(self, id: str) -> Unstored:
        """A new leader counts a worker's silence from the first call."""
        return self._unstored.setdefault(id, Unstored(self._clock.monotonic()))

    async def run(self) -> None:
        def delay_s() -> float | None:
            return _POLL_S if self.workers.reap() or operations.running(self._metadata.known) else None

        errors = ErrorLog("operation.put_off", VolumeError, OSError)
        await run_loop(self._reconcile, delay_s, wake=self._wakeup, errors=errors)

    async def _reconcile(self) -> None:
        state = await self._metadata.state()
        self._unstored = {id: each for id, each in self._unstored.items() if id in state.operations}
        for id in [each.id for each in operations.running(state)]:
            found = self._metadata.known.operations.get(id)
            if found and self.is_stopping:
                kill_worker(found)  # the next start continues its operation
            elif found and found.is_running and self._is_unattended(found):
                kill_worker(found)
                await self._take_over(found)

    def _is_unattended(self, operation: Operation) -> bool:
        alive = is_alive(operation.process)
        if not operation.attempt or alive is False:
            return True
        if operation.kind is Kind.TEMPORARY_CLONE and operation.state is OperationState.CANCELLING:
            return True
        silent_s = self._clock.monotonic() - self.unstored(operation.id).heard_s
        if operation.in_command and operation.state is OperationState.RUNNING:
            return not alive and silent_s > COMMAND_SILENCE_S_MAX  # its user may have suspended it
        return silent_s > TAKEOVER_S

    async def _take_over(self, operation: Operation) -> None:
        if operation.state is OperationState.CANCELLING:
            await self.end(operation, OperationState.CANCELLED)
        elif operation.in_command:
            await self.end(operation, OperationState.FAILED, "its command has exited: run that again")
        elif operation.attempt >= (1 if operation.kind in OF_CONSOLE else ATTEMPTS_MAX):
            await self.end(
                operation, OperationState.FAILED, "its worker has exited: see `sixfold logs control`"
            )
        else:
            await self._start_worker(operation)

    async def _start_worker(self, operation: Operation) -> None:
        id, attempt, child = operation.id, operation.attempt + 1, self.workers.spawn(operation.id)

        def assign(state: State) -> State:
            _check_same_claim(state, operation)
            return operations.change(
                state, id, attempt=attempt, secret=new_secret(), process=identity_of(child.pid)
            )

        try:
            state = await self._metadata.change(assign)
        except BaseException:
            child.kill()
            raise
        self.unstored(id).heard_s = self._clock.monotonic()
        await self.workers.assign(child, state.operations[id], self.unstored(id).secrets)
        events.info("operation.worker_started", id=id, kind=operation.kind, attempt=attempt, pid=child.pid)

    async def end(self, operation: Operation, outcome: OperationState, error: str = "") -> None:
        """End the operation, and begin to delete its temporary clone. Raises InvalidRequest if it has a new worker."""

        def rule(state: State) -> State:
            _check_same_claim(state, operation)
            has_cluster = state.operations[operation.id].step is OperationStep.STARTING
            if has_cluster:
                state = _with_refresh_warning(state, state.operations[operation.id], self._clock.now())
            state = operations.end(state, operation.id, outcome, error, self._clock.now())
            if operation.kind is Kind.TEMPORARY_CLONE and has_cluster:
                with suppress(InvalidRequest):  # a user has protected it
                    return begin_deletion(state, operation.cluster)
            return state

        await self._metadata.change(rule)
        self.unstored(operation.id).secrets = ""
        self.changed.set()
        about = {"id": operation.id, "kind": operation.kind, "cluster": operation.cluster}
        events.info("operation.ended", **about, state=outcome)


def _with_refresh_warning(state: State, operation: Operation, now_s: float) -> State:
    """Nobody watches a scheduled refresh, so an event names the databases that its script has missed."""
    is_refresh = (
        operation.kind is Kind.RESET and not operation.in_command and state.spec(operation.cluster).refresh
    )
    if is_refresh and (names := unpack(operation.saved).get(UNCHANGED_DATABASES)):
        return with_warning(state, operation.cluster, now_s, unchanged_text(operation.cluster, names))
    return state


def _check_same_claim(state: State, seen: Operation) -> None:
    found = operations.named(state, seen.id)
    if not found.is_running or found.attempt != seen.attempt:
        raise InvalidRequest(f"the operation {seen.id} has ended, or another worker continues it")
