"""The process that runs one stored operation, and then exits. control_plane/operations/workers.py starts it.

A source's snapshot ends with the session that holds it, so a worker outlives its leader, and reports to
whichever control plane leads. For the same reason, the list of finished tables is not stored: it is of no use
to another worker.
"""

import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Final

from clients.deployment.access import connect
from clients.reporting import Listener, Update, set_listener
from cluster.deployment_spec import DataDirectoryError
from cluster.errors import REPORTED_ERRORS
from cluster.operations import HEARTBEAT_S, LEASE_S, Channel, unpack
from control_plane.state.models.operations import Operation
from operations.stored.claims import HeldClaim
from operations.stored.run import Run
from proto.operations_pb2 import Claim, Line
from runtime import pids
from runtime.data_directory import DataDirectory
from volume.typed_json import typed

_TEXT_BYTES_MAX: Final = 128 * 1024
_CLEANUP_S: Final = 10.0
_OMITTED: Final = Line(channel=Channel.NOTICE, text="there are more messages than an operation can store")


class _Recorder(Listener):
    """The listener that sends the reports to the control plane."""

    def __init__(self, claim: HeldClaim, operation: Operation) -> None:
        self._claim = claim
        self._options = operation.hint_options
        claim.lines += (Line(channel=channel, text=text) for channel, text in operation.lines)
        self._bytes = sum(each.ByteSize() for each in claim.lines)

    def line(self, channel: Channel, text: str) -> None:
        if self._bytes <= _TEXT_BYTES_MAX:
            line = Line(channel=channel, text=text.encode(errors="replace").decode())
            self._bytes += line.ByteSize()
            self._claim.lines.append(line if self._bytes <= _TEXT_BYTES_MAX else _OMITTED)

    @contextmanager
    def activity(self, text: str) -> Iterator[Update]:
        def show(new: str) -> None:
            self._claim.activity = new.encode(errors="replace").decode()

        outer = self._claim.activity
        show(text or outer)
        try:
            yield show
        finally:
            show(outer)

    def hint_options(self, dir: Path, control: str | None, cluster: str | None) -> list[str]:
        return [*self._options, *(["--cluster", cluster] if cluster else [])]


class _Watchdog:
    """Kills the worker and its programs when they must no longer act, even if a step hangs."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._wanted_s = time.monotonic()

    def check(self) -> None:
        claim = self._run.claim
        if not claim.is_cancelled:
            self._wanted_s = time.monotonic()
        is_late = claim.unconfirmed_s > LEASE_S or time.monotonic() - self._wanted_s > _CLEANUP_S
        if claim.is_lost or is_late or (claim.unconfirmed_s > HEARTBEAT_S and self._machine_has_stopped()):
            os.killpg(os.getpid(), signal.SIGKILL)

    def _machine_has_stopped(self) -> bool:
        folder = DataDirectory(self._run.dir)
        try:
            return self._run.control is None and not any(pids.find(folder, id) for id in folder.load().ids)
        except (DataDirectoryError, OSError):
            return True


def _print_without_message(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> None:
    """The message of an unexpected error may quote a row, and stderr is a file that is not encrypted."""
    sys.__excepthook__(kind, RuntimeError(f"{kind.__name__} in a worker").with_traceback(trace), trace)


def main() -> None:
    try:
        work = json.load(sys.stdin)
    except ValueError:
        return  # the control plane has exited before it assigned the work
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
    operation: Operation = typed(Operation, work["operation"])
    dir, control = Path(work["dir"]), work["control"]
    if DataDirectory(dir).key_file:
        sys.excepthook = _print_without_message
    arguments = json.loads(operation.arguments) | json.loads(work["secrets"] or "{}")
    with connect(dir, control) as client:
        claim = HeldClaim(client, Claim(id=operation.id, secret=operation.secret))
        set_listener(_Recorder(claim, operation))
        run = Run(
            client,
            dir,
            control,
            claim,
            operation.cluster,
            arguments,
            in_command=False,
            saved=unpack(operation.saved),
        )
        with suppress(KeyboardInterrupt, *REPORTED_ERRORS):  # the operation's record has the error
            run.perform(operation.kind, _Watchdog(run).check)


if __name__ == "__main__":
    main()
