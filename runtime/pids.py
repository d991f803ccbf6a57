"""Finds the process that runs under a name, through pid files and /proc, and sends signals to it.

A pid alone proves nothing, since the system reuses pids. A process counts as ours only if its command line
contains the `--id` and `--dir` that we would start it with. If the data directory was moved since, `--dir` is
outdated; then the process must have the data directory as its working directory, which moves along.
"""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final, Protocol

from cluster.processes import Action
from runtime.data_directory import DataDirectory
from runtime.files.directories import make_private
from runtime.files.shutdown_files import AFTER_CRASH, ShutdownFiles
from runtime.installation import IMPORT_ROOT
from runtime.system.core_dumps import disable_core_dumps

SIGNALS: Final = {Action.PAUSE: signal.SIGSTOP, Action.RESUME: signal.SIGCONT, Action.KILL: signal.SIGKILL}

_NOT_OUR_PROCESS: Final = (FileNotFoundError, ProcessLookupError, PermissionError)
"""Any other error, such as too many open files, is raised. It must not pass for proof that a writer has exited."""

PROC: Final = Path("/proc")
_READ_BYTES_MAX: Final = 64 * 1024
"""`--id` and `--dir` come first on a command line, so a longer one may be cut."""

STDERR_BYTES_MAX: Final = 1024 * 1024
"""A longer stderr file is emptied at the next start. It contains tracebacks; events go to the log."""

DEAD_STATES: Final = "ZX"
STOPPED_STATES: Final = "Tt"


@dataclass(frozen=True, slots=True)
class LiveProcess:
    """A live process: its pid, and whether it is frozen."""

    pid: int
    paused: bool


class Child(Protocol):
    """A process that we started: the part of subprocess.Popen that we use."""

    pid: int

    @property
    def returncode(self) -> int | None: ...
    def poll(self) -> int | None: ...
    def wait(self) -> int | None: ...


Run = Callable[[list[str], Path, int], Child]


def find(folder: DataDirectory, id: str) -> LiveProcess | None:
    """The process in the pid file, if it still runs and is ours."""
    try:
        pid = int(folder.pid_file(id).read_text())
    except (OSError, ValueError):
        return None
    return inspect(folder, id, pid)


def search(folder: DataDirectory, id: str) -> LiveProcess | None:
    return search_all(folder, [id]).get(id)


def search_all(folder: DataDirectory, ids: Iterable[str]) -> dict[str, LiveProcess]:
    """Like `find`, but if a pid file is missing or wrong, search among all processes of the machine.

    A pid file is missing if the program that started the process died before it could write the file.
    """
    found = {id: find(folder, id) for id in ids}
    missing = {id: _id_words(id) for id, alive in found.items() if alive is None}
    for pid in [int(name) for name in os.listdir(PROC) if name.isdigit()] if missing else ():
        words = _command_line(pid)
        for id in [id for id, pair in missing.items() if pair in words]:
            if (alive := inspect(folder, id, pid)) is not None:
                with suppress(OSError):  # the disk may be full; then the next call searches again
                    write_pid(folder, id, pid)
                found[id] = alive
                del missing[id]
    return {id: alive for id, alive in found.items() if alive is not None}


def inspect(folder: DataDirectory, id: str, pid: int) -> LiveProcess | None:
    """The process with this pid, if it is alive and ours."""
    state = _state(pid)
    if state in DEAD_STATES or not (_marks(folder, id) <= _command_line(pid) or has_moved(folder, id, pid)):
        return None
    return LiveProcess(pid, state in STOPPED_STATES)


def has_moved(folder: DataDirectory, id: str, pid: int) -> bool:
    """Whether this is our process, started when the data directory had another path."""
    words = _command_line(pid)
    dirs = [Path(os.fsdecode(value)) for option, value in words if option == b"--dir"]
    if _id_words(id) not in words or not any(each.name == id and each.parent != folder.path for each in dirs):
        return False
    try:
        return (PROC / str(pid) / "cwd").samefile(folder.path)
    except OSError:
        return False


def inspect_child(child: Child) -> LiveProcess | None:
    """Like `inspect`, for a process that we have started. Its command line may not be there yet."""
    state = _state(child.pid)
    if state in DEAD_STATES or child.returncode is not None:
        child.poll()
        return None
    return LiveProcess(child.pid, state in STOPPED_STATES)


def has_exited(pid: int) -> bool:
    return _state(pid) in DEAD_STATES


def _state(pid: int) -> str:
    """The system's letter for the state of a process; X if it is gone."""
    # The state follows the program's name, which is in parentheses and may contain anything.
    return _read(pid, "stat").rpartition(b") ")[2][:1].decode() or "X"


def _read(pid: int, name: str) -> bytes:
    """Return a file of a process in /proc, or nothing if the process is gone.

    A search reads one for every process of the machine, and `Path.read_bytes` would make nine system calls.
    """
    try:
        file = os.open(f"{PROC}/{pid}/{name}", os.O_RDONLY)
        try:
            return os.read(file, _READ_BYTES_MAX)
        finally:
            os.close(file)
    except _NOT_OUR_PROCESS:
        return b""


def _marks(folder: DataDirectory, id: str) -> set[tuple[bytes, bytes]]:
    """The argument pairs that identify the process of this name."""
    return {_id_words(id), (b"--dir", os.fsencode(folder.data_dir(id)))}


def _id_words(id: str) -> tuple[bytes, bytes]:
    return b"--id", os.fsencode(id)


def _command_line(pid: int) -> set[tuple[bytes, bytes]]:
    """All pairs of adjacent arguments in a process's command line."""
    return set(pairwise(_read(pid, "cmdline").rstrip(b"\0").split(b"\0")))


def write_pid(folder: DataDirectory, id: str, pid: int) -> None:
    path = folder.pid_file(id)
    temporary = path.with_suffix(".new")
    temporary.write_text(f"{pid}\n")
    temporary.replace(path)


def run(words: list[str], folder: Path, output: int) -> "subprocess.Popen[bytes]":
    """Start a program in its own session, in this directory. `output` is the descriptor that it prints to."""
    return subprocess.Popen(
        words,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        cwd=folder,
        env=_environment(),
        start_new_session=True,
    )


def start(folder: DataDirectory, id: str, words: list[str], run: Run = run) -> Child:
    """Start a process that outlives us, and write its pid file."""
    if not folder.exists():  # a storage node would start without its data at the old path
        raise FileNotFoundError(f"{folder.path} was moved or deleted")
    folder.make()
    path = folder.stderr_file(id)
    make_private(folder.data_dir(id))
    path.parent.mkdir(exist_ok=True)
    with path.open("wb" if path.exists() and path.stat().st_size > STDERR_BYTES_MAX else "ab") as stderr:
        process = run(words, folder.path, stderr.fileno())
    try:
        write_pid(folder, id, process.pid)
        if folder.key_file:
            with suppress(ProcessLookupError):
                disable_core_dumps(process.pid)
    except BaseException:
        send(process.pid, signal.SIGKILL)  # without a pid file, it would be hard to find
        process.wait()
        raise
    return process


def _environment() -> dict[str, str]:
    """Return our environment. If Sixfold runs from a source tree, PYTHONPATH includes that tree."""
    if IMPORT_ROOT.name in ("site-packages", "dist-packages"):
        return dict(os.environ)
    before = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": f"{IMPORT_ROOT}{os.pathsep}{before}" if before else str(IMPORT_ROOT)}


def send(pid: int, what: signal.Signals) -> None:
    """Signal a process, unless it has already exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, what)


def terminate(alive: LiveProcess) -> None:
    """Send SIGTERM, and SIGCONT to a frozen process so that it can react."""
    send(alive.pid, signal.SIGTERM)
    if alive.paused:
        send(alive.pid, signal.SIGCONT)


def kill_after_timeout(folder: DataDirectory, id: str, pid: int, *, is_instance: bool) -> None:
    """Kill a process that has not reacted to SIGTERM, and leave a warning in its directory."""
    send(pid, signal.SIGKILL)
    files = ShutdownFiles(folder.data_dir(id))
    files.clear_heartbeat()
    effect = AFTER_CRASH if is_instance else "No commit is lost"
    files.warn(time.time(), f"{id}: it was killed, because it did not exit in time. {effect}")
