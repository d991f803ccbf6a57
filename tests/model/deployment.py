"""One real deployment of the model-based test: runs its commands, interrupts them, and reads its rows."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

from cluster.engine import EngineName
from cluster.errors import REPORTED_ERRORS
from cluster.operations import UNFINISHED
from proto.operations_pb2 import Operation
from runtime import pids
from runtime.data_directory import DataDirectory
from tests.harness.dialects import ERRORS, Connect
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import WaitTimeout, wait_until
from tests.harness.workers import operations_of, signal_worker
from tests.model.ledger import Ledger, Rows, Violation
from tests.model.plan import Interrupt

T = TypeVar("T")

DEADLINE_S: Final = 120.0
_COMMAND_S: Final = 900.0
"""A command that takes longer hangs. On an overloaded machine, an upgrade of MySQL can take five minutes."""


class NotYet(Exception):
    """A condition that is waited for does not hold. The message says what is missing."""


def eventually(kind: str, attempt: Callable[[], T]) -> T:
    """Repeat the attempt until it raises neither NotYet nor a driver's error."""
    errors: list[Exception] = []

    def result() -> list[T]:
        try:
            return [attempt()]
        except (NotYet, *ERRORS) as error:
            errors[:] = [error]
            return []

    try:
        return wait_until(result, kind, DEADLINE_S)[0]
    except WaitTimeout:
        if not errors:  # a wait inside the attempt has timed out
            raise
        raise Violation(kind, f"after {DEADLINE_S:g} s: {errors[0]}") from errors[0]


def rows_at(connect: Connect) -> Rows:
    with connect() as connection:
        return frozenset(n for (n,) in connection.execute("SELECT id FROM numbers").fetchall())


def _wait_for_first_socket(command: subprocess.Popen[str]) -> None:
    """An interrupt's delay counts from here, because the time for Python's imports depends on the machine's load."""

    def has_socket() -> bool:
        with suppress(OSError):  # it has closed a file meanwhile
            return any(
                os.readlink(it).startswith("socket:") for it in Path(f"/proc/{command.pid}/fd").iterdir()
            )
        return False

    wait_until(lambda: command.poll() is not None or has_socket(), "the command's socket", interval_s=0.005)


class Deployment(Cluster):
    """A data directory with its processes, and the ledger of what it must contain."""

    ALWAYS_FORKS = True

    def __init__(self, folder: Path, engine: EngineName, log: Callable[[str], None]) -> None:
        folder.mkdir()
        super().__init__(folder, engine=engine)
        self.name = folder.name
        self.ledger = Ledger()
        self.key: Path | None = None
        self._log = log

    @property
    def first_options(self) -> list[str]:
        """For the command that creates the deployment."""
        return ["--base-port", str(self.port), "--set", self.dialect.LITTLE_MEMORY]

    @property
    def folders(self) -> list[DataDirectory]:
        """The data directory of each machine."""
        return [self.folder]

    def create(self, *options: str) -> None:
        self.succeed("up", "--detach", *options)

    def command_line(self, arguments: Sequence[str]) -> list[str]:
        return [sys.executable, "-m", "sixfold", *arguments]

    def execute(
        self,
        *arguments: str,
        interrupt: Interrupt | None = None,
        after_s: float = 0.0,
        at: Sequence[str] = (),
    ) -> subprocess.CompletedProcess[str]:
        """Run a command. A command that finishes before its interrupt is not interrupted.

        With `at`, the interrupt waits until a stored operation is at one of these steps.
        The result's `stdout` has all output, and its `stderr` has the errors again.
        """
        self._log(f"  {self.name}$ sixfold {shlex.join(arguments)}")
        try:
            if interrupt:
                done = self._run_interrupted(arguments, interrupt, after_s, at)
            else:
                done = self.run(*arguments, timeout_s=_COMMAND_S)
        except subprocess.TimeoutExpired:
            raise Violation(f"{arguments[0]} hangs", f"for {_COMMAND_S:g} s") from None
        status, printed = done.returncode, done.stdout + done.stderr
        if status:
            self._log(f"    exit status {status}: {printed.strip()[-600:]}")
        if "Traceback" in printed and "KeyboardInterrupt" not in printed:
            raise Violation(f"{arguments[0]} crashes", printed)
        return subprocess.CompletedProcess(arguments, status, printed, done.stderr)

    def _run_interrupted(
        self, arguments: Sequence[str], interrupt: Interrupt, after_s: float, at: Sequence[str]
    ) -> subprocess.CompletedProcess[str]:
        with subprocess.Popen(
            self.command_line(arguments),
            cwd=self.folder.path.parent,
            env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2]), "SIXFOLD_CONTROL": ""},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # background jobs ignore it
        ) as command:
            try:
                _wait_for_first_socket(command)
                id = self._wait_for_step(command, at) if at else ""
                if id and interrupt in (Interrupt.KILL_WORKER, Interrupt.KILL_ALL):
                    signal_worker(id)
                with suppress(subprocess.TimeoutExpired):
                    command.communicate(timeout=after_s)
                if command.poll() is None:
                    self._interrupt(command, interrupt)
                output, errors = command.communicate(timeout=_COMMAND_S)
            finally:
                command.kill()
        return subprocess.CompletedProcess(arguments, command.returncode, output, errors)

    def running_operations(self) -> list[Operation]:
        try:
            return [each for each in operations_of(self) if each.state in UNFINISHED]
        except REPORTED_ERRORS as error:
            raise NotYet(error) from error

    def _wait_for_step(self, command: subprocess.Popen[str], steps: Sequence[str]) -> str:
        def reached() -> list[str]:
            with suppress(NotYet):
                for each in self.running_operations():
                    if each.attempt and not each.in_command and each.step in steps:
                        self._log(f"    {each.kind} is at {each.step}")
                        return [each.id]
            return [] if command.poll() is None else [""]

        return wait_until(reached, "the operation's step", _COMMAND_S, 0.01)[0]

    def wait_for_operations(self) -> None:
        def check() -> None:
            if found := self.running_operations():
                raise NotYet(found)

        eventually("an operation does not end", check)

    def _interrupt(self, command: subprocess.Popen[str], interrupt: Interrupt) -> None:
        self._log(f"    interrupted: {interrupt}")
        if interrupt is Interrupt.CTRL_C:
            os.killpg(command.pid, signal.SIGINT)
        elif interrupt in (Interrupt.KILL_COMMAND, Interrupt.KILL_ALL):
            command.kill()
        self.crash(interrupt)

    def crash(self, interrupt: Interrupt) -> None:
        """Kill the processes of the deployment that the interrupt names, if any."""
        names = [file.stem for file in (self.folder.path / "run").glob("*.pid")]
        if interrupt is not Interrupt.KILL_ALL:
            names = [
                name for name in names if interrupt is Interrupt.KILL_CONTROL_PLANE and name == "control"
            ]
        victims = [each.pid for folder in self.folders for each in pids.search_all(folder, names).values()]
        for pid in victims:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.until(lambda: all(map(pids.has_exited, victims)))

    def succeed(self, *arguments: str) -> str:
        done = self.execute(*arguments)
        if done.returncode:
            raise Violation(f"{arguments[0]} fails", done.stdout)
        return done.stdout

    def json(self, *arguments: str) -> Any:
        done = self.run(*arguments, "--json")
        if done.returncode:
            raise NotYet(done.stderr)
        return json.loads(done.stdout)

    def listed(self) -> dict[str, str]:
        """The kind of each entry of `sixfold clusters`, without the volumes that only keep a history."""
        return {each["name"]: each["kind"] for each in self.json("clusters") if each["kind"] != "past"}

    def rows(self, cluster: str) -> Rows:
        """The first answer at the cluster endpoint, which must never be stale."""

        def read() -> Rows:
            if not self.spec().instances_of(cluster):
                raise NotYet(f"{cluster} has no instance")
            return rows_at(self.writer_of(cluster))

        return eventually("no writer", read)

    def wait_for_instances(self, cluster: str, expected: Rows) -> None:
        def compare_all() -> None:
            for name, connect in self.instances_of(cluster).items():
                if (found := rows_at(connect)) != expected:
                    raise NotYet(f"{name} in {self.name} differs in the rows {sorted(found ^ expected)}")

        eventually("an instance does not follow", compare_all)
