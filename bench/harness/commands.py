"""Runs other programs so that none outlives the benchmark, and reports a failure in one line.

Each program gets a session of its own, so Ctrl-C reaches only the benchmark, which then stops what it has started.
"""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from threading import Timer
from types import FrameType
from typing import IO, Final, NoReturn

from bench.harness.errors import BenchFailed

COMMAND_S_MAX: Final = 300.0
END_S_MAX: Final = 30.0
INTERRUPTS: Final = (signal.SIGINT, signal.SIGTERM)


def start(
    words: Sequence[str | Path],
    *,
    cwd: Path | None = None,
    user: str | None = None,
    output: int | IO[str] = subprocess.PIPE,
    errors: int | None = None,
) -> "subprocess.Popen[str]":
    """Start a program, as another user if one is named. Raises BenchFailed if that is not possible."""
    try:
        return subprocess.Popen(
            words,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output if errors is None else errors,
            text=True,
            cwd=cwd,
            user=user,
            group=None if user is None else pwd.getpwnam(user).pw_gid,
            extra_groups=None if user is None else [],
            start_new_session=True,
        )
    except (OSError, KeyError) as error:
        raise BenchFailed(f"start {words[0]}: {error}") from error


def run(
    words: Sequence[str | Path],
    *,
    cwd: Path | None = None,
    user: str | None = None,
    timeout_s: float = COMMAND_S_MAX,
) -> str:
    """Run a program until it exits, and return its output. Raises BenchFailed if it fails."""
    name = " ".join([Path(words[0]).name, *map(str, words[1:4])])
    process = start(words, cwd=cwd, user=user)
    try:
        out, errors = process.communicate(timeout=timeout_s)
    except subprocess.TimeoutExpired as error:
        raise BenchFailed(f"{name}: timed out after {timeout_s:.0f} s") from error
    finally:
        _end(process)
    if process.returncode != 0:
        raise BenchFailed(f"{name}: {failure_line(errors) or f'exit status {process.returncode}'}")
    return out


def follow(words: Sequence[str | Path], on_line: Callable[[str], None], timeout_s: float) -> str:
    """Like `run`, but pass each line to `on_line` as it is printed. The output includes standard error."""
    name, lines = Path(words[0]).name, []
    process = start(words, errors=subprocess.STDOUT)
    timer = Timer(timeout_s, process.kill)
    timer.start()
    try:
        for line in process.stdout or ():
            lines.append(line)
            on_line(line)
        process.communicate()
    finally:
        timer.cancel()
        _end(process)
    if process.returncode == -signal.SIGKILL:
        raise BenchFailed(f"{name}: killed, or timed out after {timeout_s:.0f} s")
    if process.returncode != 0:
        raise BenchFailed(f"{name}: {failure_line(''.join(lines)) or f'exit status {process.returncode}'}")
    return "".join(lines)


def _end(process: "subprocess.Popen[str]") -> None:
    """Stop the program's process group with SIGINT, as Ctrl-C would, and then with SIGKILL."""
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.poll() is None:
            os.killpg(process.pid, number)
            try:
                process.communicate(timeout=END_S_MAX)
            except subprocess.TimeoutExpired:
                continue


def failure_line(text: str) -> str:
    """Return the line that best explains a failure: the first that mentions an error, or else the last. Ignore
    `make`'s own."""
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("make")]
    errors = [line for line in lines if "error" in line.lower() or "fatal" in line.lower()]
    return next(iter(errors or lines[-1:]), "")


def catch_interrupts() -> None:
    """Treat SIGTERM like Ctrl-C, so that everything that was started is stopped."""
    for number in INTERRUPTS:
        signal.signal(number, _interrupt)


def _interrupt(number: int, frame: FrameType | None) -> NoReturn:
    # A second Ctrl-C would interrupt the shutdown of the databases.
    for each in INTERRUPTS:
        signal.signal(each, signal.SIG_IGN)
    raise KeyboardInterrupt


@contextmanager
def work_folder(parent: Path) -> Iterator[Path]:
    """Yield a temporary directory that every user may enter. It is deleted when the block is left."""
    try:
        folder = Path(tempfile.mkdtemp(prefix="sixfold-bench-", dir=parent))
    except OSError as error:
        raise BenchFailed(f"make a folder in {parent}: {error.strerror}") from error
    folder.chmod(0o755)
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
