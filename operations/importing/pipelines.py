"""Runs the engines' dump and restore programs. Passwords reach them only through the environment."""

import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Final, NamedTuple

from cluster.errors import CommandFailed
from runtime.files.temporary import memory_file, path_of
from runtime.sql.environment import program_environment
from runtime.system.linux import exit_with_parent

_ERROR_CHARS_MAX: Final = 1000
_POLL_S: Final = 0.02


class Program(NamedTuple):
    """A command line, and the environment variables that it gets in addition."""

    args: Sequence[str]
    variables: Mapping[str, str]

    def with_args(self, *args: str) -> "Program":
        return Program([*self.args, *args], self.variables)


class Running:
    """A started program. Its standard error goes to a file in memory, so it never blocks."""

    def __init__(self, process: subprocess.Popen[bytes], errors: IO[bytes], name: str) -> None:
        self.process: Final = process
        self._errors = errors
        self._name = name

    def messages(self) -> str:
        return Path(path_of(self._errors)).read_text(errors="replace")

    def check(self) -> None:
        """Wait until the program exits. Raises CommandFailed with its last messages, unless it has succeeded."""
        if status := self.process.wait():
            lines = [line for line in self.messages().splitlines() if not line.startswith("-- ")]
            reason = " ".join(lines)[-_ERROR_CHARS_MAX:] or f"exit status {status}"
            raise CommandFailed(f"{self._name} failed: {reason}")


@contextmanager
def started(
    program: Program, stdin: IO[bytes] | int | None = subprocess.DEVNULL, stdout: int = subprocess.DEVNULL
) -> Iterator[Running]:
    """Start a program, and kill it if it still runs when the block exits."""
    with memory_file() as errors:
        process = subprocess.Popen(
            program.args,
            env={**program_environment(), **program.variables},
            stdin=stdin,
            stdout=stdout,
            stderr=errors,
            preexec_fn=exit_with_parent,  # the next worker must not meet the programs of a killed one
        )
        try:
            yield Running(process, errors, Path(program.args[0]).name)
        finally:
            process.kill()
            process.wait()


def run(program: Program) -> None:
    with started(program) as running:
        running.check()


def outputs_of(programs: Sequence[Program]) -> list[bytes]:
    """Run the programs at the same time, and return what each has printed."""
    with ExitStack() as stack:
        files = [stack.enter_context(memory_file()) for _ in programs]
        pairs = zip(programs, files, strict=True)
        for running in [stack.enter_context(started(each, stdout=file.fileno())) for each, file in pairs]:
            running.check()
        return [Path(path_of(each)).read_bytes() for each in files]


def run_pipelines(
    pipelines: Sequence[tuple[Program, Program]],
    jobs: int = 1,
    on_done: Callable[[int], None] = lambda _: None,
) -> None:
    """Pipe each dump into its load, up to `jobs` at a time. The first failure stops all of them.

    `on_done` gets the number of pipelines that have succeeded.
    """
    waiting, running = list(pipelines), list[tuple[Running, Running, ExitStack]]()
    with ExitStack() as all_programs:
        while waiting or running:
            if waiting and len(running) < jobs:
                stack = all_programs.enter_context(ExitStack())
                running.append((*_start_pipeline(stack, *waiting.pop(0)), stack))
            elif finished := [each for each in running if each[1].process.poll() is not None]:
                running.remove(finished[0])
                dump, load, stack = finished[0]
                with stack:
                    load.check()  # a load that fails also breaks its dump, so its error comes first
                    dump.check()
                on_done(len(pipelines) - len(waiting) - len(running))
            else:
                time.sleep(_POLL_S)


def _start_pipeline(stack: ExitStack, dump: Program, load: Program) -> tuple[Running, Running]:
    dumping = stack.enter_context(started(dump, stdout=subprocess.PIPE))
    assert dumping.process.stdout is not None
    with dumping.process.stdout as pipe:
        return dumping, stack.enter_context(started(load, stdin=pipe))


@contextmanager
def authority_file(authority: str) -> Iterator[str]:
    """Yield the path of a file with these CA certificates; an empty string if there are none."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(authority)
        file.flush()
        yield file.name if authority else ""
