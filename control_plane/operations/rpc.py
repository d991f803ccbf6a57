"""The RPC handlers of proto/operations.proto, and the metrics of operations."""

from collections import Counter
from collections.abc import Iterator
from enum import StrEnum
from typing import Final, TypeVar

from google.protobuf.message import Message
from prometheus_client.core import Metric

from cluster.operations import OF_CONSOLE, UNFINISHED, Channel, Kind, OperationState, OperationStep
from cluster.scheduling.expressions import next_time_s
from cluster.scheduling.schedules import Job, Schedule
from control_plane.metadata.metadata import Metadata
from control_plane.operations.controller import OperationController, new_id, new_secret
from control_plane.state.clusters import operations
from control_plane.state.clusters.clones import check_resettable
from control_plane.state.clusters.cluster_specs import check_cluster
from control_plane.state.models.operations import Lines, Operation
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from proto import operations_pb2 as pb
from runtime.clock import Clock
from runtime.metrics import gauge
from runtime.uninterrupted import uninterrupted
from volume.errors import InvalidRequest, VolumeBusy

_REQUEST_BYTES_MAX: Final = 512 * 1024
_OF_COMMAND_BYTES_MAX: Final = 32 * 1024
_WATCH_S: Final = 0.5
_CANCEL_S: Final = 20.0
_NO_WORKER: Final = "this control plane has no data directory, so its workers cannot log in to the engines"

E = TypeVar("E", bound=StrEnum)


class OperationHandlers:
    """The RPC handlers that start, advance, show and cancel operations, and the collector of their metrics."""

    def __init__(self, metadata: Metadata, controller: OperationController, clock: Clock) -> None:
        self._metadata = metadata
        self._controller = controller
        self._clock = clock

    async def start_operation(self, request: pb.StartOperationRequest) -> pb.Operation:
        _check_size(request, _REQUEST_BYTES_MAX)
        kind, arguments = _parsed(Kind, request.kind), request.arguments or "{}"
        if kind is Kind.TEMPORARY_CLONE:
            raise InvalidRequest("a temporary clone belongs to the process that uses it: call ClaimOperation")
        if not self._controller.workers.data_dir and kind is not Kind.DELETE:
            return pb.Operation(state=OperationState.DECLINED, error=_NO_WORKER)
        other = operations.running_on(await self._metadata.state(), request.cluster)
        same = (kind, arguments, OperationState.RUNNING, False)
        if other and (other.kind, other.arguments, other.state, other.in_command) == same:
            return self._details(other)
        new = Operation(
            new_id(), kind, request.cluster, self._clock.now(), arguments, tuple(request.hint_options)
        )
        await uninterrupted(self._begin(new, request.secrets))
        return self._details(new)

    async def claim_operation(self, request: pb.ClaimOperationRequest) -> pb.Claim:
        _check_size(request, _OF_COMMAND_BYTES_MAX)
        new = Operation(
            new_id(),
            _parsed(Kind, request.kind),
            request.cluster,
            self._clock.now(),
            in_command=True,
            attempt=1,
            secret=new_secret(),
            process=request.process,
        )
        await uninterrupted(self._begin(new, ""))
        return pb.Claim(id=new.id, secret=new.secret)

    async def _begin(self, new: Operation, secrets: str) -> None:
        metadata = self._metadata
        other = operations.running_on(await metadata.state(), new.cluster)
        if other and other.kind is Kind.IMPORT and new.kind in (Kind.DELETE, Kind.ABANDON):
            await metadata.change(operations.cancel, other.id)
            await self._controller.changed.until(
                lambda: not operations.running_on(metadata.known, new.cluster), _CANCEL_S
            )
        try:
            await metadata.change(operations.begin, new)
            self._controller.unstored(new.id).secrets = secrets
        finally:
            self._controller.wake()  # a write that has failed may still have been stored

    async def report_operation(self, request: pb.ReportOperationRequest) -> pb.Operation:
        found = operations.claimed(await self._metadata.state(), request.claim.id, request.claim.secret)
        _check_size(request, _OF_COMMAND_BYTES_MAX if found.in_command else _REQUEST_BYTES_MAX)
        if (
            self._controller.is_stopping and not found.in_command
        ):  # the shutdown may be why its work has failed
            raise VolumeBusy("the deployment is stopping")
        unstored = self._controller.unstored(found.id)
        unstored.heard_s, unstored.activity = self._clock.monotonic(), request.activity
        lines = tuple((_parsed(Channel, each.channel), each.text) for each in request.lines)
        unstored.lines = max(lines, unstored.lines, key=len)
        if found.kind in OF_CONSOLE and request.state:
            unstored.answer, unstored.error = request.saved, request.error
            request.saved, request.error = b"", ""
        if request.step or request.saved or lines:
            await uninterrupted(self._metadata.change(_with_progress, request, lines))
            self._controller.changed.set()
        if request.state and (outcome := _parsed(OperationState, request.state)) not in UNFINISHED:
            await uninterrupted(self._controller.end(found, outcome, request.error))
        return _summary(self._metadata.known.operations.get(found.id, found))

    async def get_operation(self, request: pb.GetOperationRequest) -> pb.Operation:
        metadata = self._metadata
        if (found := operations.named(await metadata.state(), request.id)).is_running:
            await self._controller.changed.until(
                lambda: metadata.known.operations.get(found.id) != found, _WATCH_S
            )
        return self._details(operations.named(await metadata.state(), request.id))

    def _details(self, operation: Operation) -> pb.Operation:
        message, unstored = _summary(operation), self._controller.unstored(operation.id)
        message.activity, message.error = unstored.activity, operation.error or unstored.error
        if not operation.is_running:
            message.saved = unstored.answer if operation.kind in OF_CONSOLE else operation.saved
        for channel, text in max(unstored.lines, operation.lines, key=len)[: len(operation.lines)]:
            message.lines.add(channel=channel, text=text)
        return message

    async def list_operations(self, request: pb.ListOperationsRequest) -> pb.ListOperationsReply:
        return pb.ListOperationsReply(operation=map(_summary, _by_age(await self._metadata.state())))

    async def cancel_operation(self, request: pb.CancelOperationRequest) -> pb.Operation:
        state = await uninterrupted(self._metadata.change(operations.cancel, request.id))
        return _summary(state.operations[request.id])

    async def schedule_refresh(self, request: pb.ScheduleRefreshRequest) -> None:
        name, expression = request.cluster, request.expression

        def rule(state: State) -> State:
            check_cluster(state, name)
            if not expression:
                return change_spec(state, name, refresh=None)
            check_resettable(state, name)
            if not self._controller.workers.data_dir:
                raise InvalidRequest(f"cannot refresh {name} on a schedule: {_NO_WORKER}")
            if request.script != (state.spec(name).prepare_script or ""):
                raise InvalidRequest(f"the script of {name} has just been replaced: try again")
            next_s = next_time_s(expression, self._clock.now())
            return change_spec(state, name, refresh=Schedule(Job.REFRESH, Job.REFRESH, expression, next_s))

        await uninterrupted(self._metadata.change(rule))

    def collect(self) -> Iterator[Metric]:
        failed = gauge(
            "operation_failed",
            "1 if the last listed operation on a cluster has failed",
            by=["cluster", "kind"],
        )
        state = self._metadata.known
        counts = Counter(each.kind for each in operations.running(state))
        running = {kind: counts[kind] for kind in Kind}
        yield gauge("operations_running", "Stored operations that have not ended", running, by=["kind"])
        last = {it.cluster: it for it in _by_age(state) if not it.is_running and it.kind not in OF_CONSOLE}
        for name, each in last.items():
            if state.has_volume(name):
                failed.add_metric(
                    [name, each.kind], each.state in (OperationState.FAILED, OperationState.DECLINED)
                )
        yield failed


def _with_progress(state: State, request: pb.ReportOperationRequest, lines: Lines) -> State:
    found = operations.claimed(state, request.claim.id, request.claim.secret)
    stored = tuple((channel, "" if channel is Channel.SCRIPT else text) for channel, text in lines)
    state = operations.change(state, found.id, lines=max(found.lines, stored, key=len))
    if found.step is OperationStep.STARTING and request.step:  # it must not create or reset its cluster again
        return state
    step = _parsed(OperationStep, request.step or found.step)
    return operations.change(state, found.id, step=step, saved=request.saved or found.saved)


def _by_age(state: State) -> list[Operation]:
    return sorted(state.operations.values(), key=lambda it: it.started_s)


def _summary(it: Operation) -> pb.Operation:
    return pb.Operation(
        id=it.id,
        kind=it.kind,
        cluster=it.cluster,
        state=it.state,
        step=it.step,
        in_command=it.in_command,
        attempt=it.attempt,
        started_s=it.started_s,
        ended_s=it.ended_s,
    )


def _parsed(kind: type[E], text: str) -> E:
    try:
        return kind(text)
    except ValueError:
        raise InvalidRequest(f"{text[:40]!r} is none of {', '.join(kind)}") from None


def _check_size(request: Message, bytes_max: int) -> None:
    if request.ByteSize() > bytes_max:
        raise InvalidRequest(f"an operation can store at most {bytes_max // 1024} KiB")
